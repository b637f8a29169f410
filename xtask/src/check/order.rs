//! The modules of a crate import one way.

use std::{collections::BTreeMap, fs};

use super::files;
use crate::run::Result;

/// The modules of a crate, in order: each imports only from itself and from those before it.
const ORDERS: [(&str, &[&str]); 3] = [
    (
        "lock-core",
        &[
            "mutex",
            "error",
            "text",
            "provider_url",
            "value",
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
            "recipes",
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
            "error", "schema", "config", "url", "dial", "tls", "identity", "connect", "lender",
            "listener", "store", "lock", "batch", "provider", "manage", "examine", "fence",
            "factory",
        ],
    ),
];

/// Lists the imports from later modules, and the modules without a place in the order.
pub(super) fn check() -> Result<Vec<String>> {
    let mut found = Vec::new();
    for (name, order) in ORDERS {
        let root = format!("{name}/src/lib.rs");
        let text = fs::read_to_string(&root).map_err(|error| format!("{root}: {error}"))?;
        found.extend(wrong(&text, &files::ending(&format!("{name}/src"), &[".rs"])?, order));
    }
    Ok(found)
}

/// Finds what is wrong in one crate: `root` is the text of its `lib.rs`, and `files` has the texts
/// of all its files by their paths, such as `lock-core/src/client/guard.rs`.
fn wrong(root: &str, files: &BTreeMap<String, String>, order: &[&str]) -> Vec<String> {
    let declared = declared(root);
    let mut found = Vec::new();
    let without = declared.iter().filter(|name| !order.contains(name));
    found.extend(without.map(|name| format!("the module `{name}` has no place in the order")));
    let gone = order.iter().filter(|name| !declared.contains(name));
    found.extend(gone.map(|name| format!("the order names `{name}`, which is no module")));

    for (file, text) in files {
        let module = file.split('/').nth(2).unwrap_or_default().trim_end_matches(".rs");
        let Some(place) = order.iter().position(|one| *one == module) else { continue };
        for (number, line) in (1..).zip(without_tests(text).lines()) {
            for name in imported(line) {
                if !order[..=place].contains(&name) {
                    found.push(format!("{file}:{number}: `{name}` is not before `{module}`"));
                }
            }
        }
    }
    found
}

/// Lists the modules that a root declares, without those that only tests compile.
fn declared(root: &str) -> Vec<&str> {
    let mut modules = Vec::new();
    let mut before = "";
    for line in root.lines() {
        let name = line.trim_start_matches("pub ").strip_prefix("mod ");
        if let Some(name) = name.filter(|_| before != "#[cfg(test)]") {
            modules.push(name.trim_end_matches([';', '{', ' ']));
        }
        before = line;
    }
    modules
}

/// Leaves out the tests at the end of a file.
fn without_tests(text: &str) -> &str {
    text.split_once("\n#[cfg(test)]\nmod ").map_or(text, |(code, _)| code)
}

/// Lists what follows each `crate::` in a line of code. `crate::{a, b::C}` is not read, because it
/// would have to span lines; it is reported as an import of `{`.
fn imported(line: &str) -> impl Iterator<Item = &str> {
    let code = if line.trim_start().starts_with("//") { "" } else { line };
    let sign = |letter: char| !letter.is_alphanumeric() && letter != '_';
    code.match_indices("crate::").filter_map(move |(at, word)| {
        // `$crate::` is code of whoever uses the macro, and `pub(in crate::a)` is no import.
        let before = &code[..at];
        let is_import = !before.ends_with(['$', '_']) && !before.ends_with("(in ");
        let name = &code[at + word.len()..];
        let end = name.find(sign).unwrap_or(name.len()).max(1).min(name.len());
        is_import.then_some(&name[..end])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "//! Docs.\nmod error;\npub mod client;\n#[cfg(test)]\nmod tests;\n";

    fn found(file: &str, text: &str, order: &[&str]) -> Vec<String> {
        let files = BTreeMap::from([(file.to_owned(), text.to_owned())]);
        wrong(ROOT, &files, order)
    }

    #[test]
    fn an_import_from_a_later_module_is_named_with_file_and_line() {
        let order = ["error", "client"];
        let text = "//! See [`crate::client`].\nuse crate::client::Guard;\n";
        assert_eq!(
            found("a/src/error.rs", text, &order),
            ["a/src/error.rs:2: `client` is not before `error`"]
        );
        assert!(found("a/src/client/guard.rs", "use crate::error::Error;", &order).is_empty());
        assert!(found("a/src/client/guard.rs", "use crate::client::Lease;", &order).is_empty());
    }

    #[test]
    fn an_import_from_the_root_is_refused() {
        let order = ["error", "client"];
        for text in ["use crate::Error;", "use crate::{error, client};", "fn f(_: crate::Error) {}"]
        {
            assert_eq!(found("a/src/client/guard.rs", text, &order).len(), 1, "{text}");
        }
    }

    #[test]
    fn macros_visibilities_and_tests_are_no_imports() {
        let text = "$crate::client::x!(); pub(in crate::client) fn f() {}\n\
                    #[cfg(test)]\nmod tests {\n    use crate::client::Guard;\n}\n";
        assert!(found("a/src/error.rs", text, &["error", "client"]).is_empty());
    }

    #[test]
    fn the_order_names_every_module_and_no_other() {
        assert_eq!(
            found("a/src/lib.rs", "", &["error", "clock"]),
            [
                "the module `client` has no place in the order",
                "the order names `clock`, which is no module"
            ]
        );
    }
}
