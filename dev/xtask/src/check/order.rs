//! Enforces the import order of modules in the larger crates.

use std::collections::BTreeMap;

use crate::{run::Result, sources};

/// Each crate's top-level modules. A module may import only from itself and earlier modules.
const ORDERS: [(&str, &[&str]); 4] = [
    (
        "lock-core",
        &[
            "mutex",
            "jitter",
            "error",
            "text",
            "__private",
            "__transport",
            "value",
            "connection",
            "__tls",
            "fencing",
            "clock",
            "limiter",
            "retry",
            "fairness",
            "loss",
            "backend",
            "observe",
            "engine",
            "holding",
            "acquiring",
            "client",
            "registry",
            "__client",
        ],
    ),
    (
        "lock-redis",
        &[
            "error",
            "connect_error",
            "keys",
            "config",
            "net",
            "wait",
            "ops",
            "provider",
            "examine",
            "redlock",
            "factory",
        ],
    ),
    (
        "lock-postgres",
        &[
            "error", "driver", "checks", "schema", "config", "net", "ops", "provider", "fence",
            "factory", "sqlx08", "sqlx09",
        ],
    ),
    (
        "lock-testkit",
        &[
            "base",
            "tracking",
            "relay",
            "subject",
            "case",
            "schedules",
            "cases",
            "running",
            "mock",
            "search",
            "client",
            "factory",
            "register",
            "internals",
        ],
    ),
];

/// Lists imports from later modules, and mismatches between [`ORDERS`] and the declared modules.
pub(super) fn check() -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for (name, order) in ORDERS {
        let root = sources::read(format!("{name}/src/lib.rs"))?;
        let files = sources::read_all(&format!("{name}/src"), &[".rs"])?;
        problems.extend(violations(&root, &files, order));
    }
    Ok(problems)
}

/// Checks one crate. `root` is the content of its `lib.rs`, and `files` maps paths such as
/// `lock-core/src/client/guard.rs` to their content.
fn violations(root: &str, files: &BTreeMap<String, String>, order: &[&str]) -> Vec<String> {
    let declared = declared(root);
    let mut problems = Vec::new();
    let unlisted = declared.iter().filter(|name| !order.contains(name));
    problems.extend(unlisted.map(|name| format!("the module `{name}` is missing from `ORDERS`")));
    let stale = order.iter().filter(|name| !declared.contains(name));
    problems.extend(stale.map(|name| format!("`ORDERS` lists `{name}`, which is not a module")));

    for (file, text) in files {
        let module = file.split('/').nth(2).unwrap_or_default().trim_end_matches(".rs");
        let Some(position) = order.iter().position(|one| *one == module) else { continue };
        for (number, line) in (1..).zip(without_tests(text).lines()) {
            for name in imported(line) {
                if !order[..=position].contains(&name) {
                    problems.push(format!("{file}:{number}: `{module}` must not import `{name}`"));
                }
            }
        }
    }
    problems
}

/// Lists the modules that a crate root declares, except test-only ones.
fn declared(root: &str) -> Vec<&str> {
    let mut modules = Vec::new();
    let mut before = "";
    for line in root.lines() {
        let name = line.trim_start_matches("pub ").strip_prefix("mod ");
        if let Some(name) = name.filter(|_| before != "#[cfg(test)]") {
            modules.push(name.trim_end_matches([';', '{', '}', ' ']));
        }
        before = line;
    }
    modules
}

/// Strips the test module from the end of a file.
fn without_tests(text: &str) -> &str {
    text.split_once("\n#[cfg(test)]\nmod ").map_or(text, |(code, _)| code)
}

/// Lists the path segment after each `crate::` in a line of code. Grouped imports such as
/// `crate::{a, b::C}` can span lines, so they are not parsed and are reported as importing `{`.
fn imported(line: &str) -> impl Iterator<Item = &str> {
    let code = if line.trim_start().starts_with("//") { "" } else { line };
    let is_delimiter = |c: char| !c.is_alphanumeric() && c != '_';
    code.match_indices("crate::").filter_map(move |(at, word)| {
        // `$crate::` expands in the macro's caller, and `pub(in crate::a)` is not an import.
        let before = &code[..at];
        let is_import = !before.ends_with(['$', '_']) && !before.ends_with("(in ");
        let name = &code[at + word.len()..];
        let end = name.find(is_delimiter).unwrap_or(name.len()).max(1).min(name.len());
        // An exported macro has no other path than the crate's root.
        let is_macro = name[end..].starts_with('!');
        (is_import && !is_macro).then_some(&name[..end])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "//! Docs.\nmod error;\npub mod client;\n#[cfg(test)]\nmod tests;\n";

    fn problems_in(file: &str, text: &str, order: &[&str]) -> Vec<String> {
        let files = BTreeMap::from([(file.to_owned(), text.to_owned())]);
        violations(ROOT, &files, order)
    }

    #[test]
    fn reports_import_from_later_module_with_its_location() {
        let order = ["error", "client"];
        let text = "//! See [`crate::client`].\nuse crate::client::Guard;\n";
        assert_eq!(
            problems_in("a/src/error.rs", text, &order),
            ["a/src/error.rs:2: `error` must not import `client`"]
        );
        assert!(
            problems_in("a/src/client/guard.rs", "use crate::error::Error;", &order).is_empty()
        );
        assert!(
            problems_in("a/src/client/guard.rs", "use crate::client::Lease;", &order).is_empty()
        );
    }

    #[test]
    fn rejects_imports_from_the_crate_root() {
        let order = ["error", "client"];
        for text in ["use crate::Error;", "use crate::{error, client};", "fn f(_: crate::Error) {}"]
        {
            assert_eq!(problems_in("a/src/client/guard.rs", text, &order).len(), 1, "{text}");
        }
    }

    #[test]
    fn ignores_macros_visibilities_and_tests() {
        let text = "$crate::client::x!(); crate::y!(); pub(in crate::client) fn f() {}\n\
                    #[cfg(test)]\nmod tests {\n    use crate::client::Guard;\n}\n";
        assert!(problems_in("a/src/error.rs", text, &["error", "client"]).is_empty());
    }

    #[test]
    fn order_must_match_the_declared_modules() {
        assert_eq!(
            problems_in("a/src/lib.rs", "", &["error", "clock"]),
            [
                "the module `client` is missing from `ORDERS`",
                "`ORDERS` lists `clock`, which is not a module"
            ]
        );
    }
}
