//! Checks that crates share code through dependencies, and never through `#[path]`.

use std::{collections::BTreeMap, path::Path};

use crate::{manifest, run::Result, sources};

/// Lists the `#[path]` attributes in workspace crates that point into another crate.
///
/// A crate outside the workspace counts as part of the member whose directory contains it. That
/// lets `compat` test the same code that `compat/peer` compiles against the released versions.
pub(super) fn foreign_paths() -> Result<Vec<String>> {
    Ok(foreign_paths_in(&sources::read_all("", &[".rs"])?, &manifest::members()?))
}

fn foreign_paths_in(files: &BTreeMap<String, String>, members: &[String]) -> Vec<String> {
    let crate_of = |path: &str| {
        let containing = members.iter().filter(|member| Path::new(path).starts_with(member));
        containing.max_by_key(|member| member.len())
    };
    let mut problems = Vec::new();
    for (file, text) in files {
        let Some(own) = crate_of(file) else { continue };
        for (number, line) in (1..).zip(text.lines()) {
            let Some(rest) = line.trim_start().strip_prefix("#[path = \"") else { continue };
            let target = sources::resolve(file, rest.split('"').next().unwrap_or_default());
            if crate_of(&target) != Some(own) {
                problems.push(format!(
                    "{file}:{number}: `#[path]` includes {target} from outside {own}"
                ));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_that_leave_a_workspace_crate_are_reported() {
        let files = [
            ("a/tests/all/main.rs", "#[path = \"../support/mod.rs\"]\nmod support;"),
            ("a/tests/one.rs", "\n#[path = \"../../b/tests/support.rs\"]\nmod support;"),
            ("bench/src/main.rs", "#[path = \"../../b/tests/support.rs\"]\nmod support;"),
        ];
        let files = files.map(|(path, text)| (path.to_owned(), text.to_owned())).into();
        assert_eq!(
            foreign_paths_in(&files, &["a".to_owned(), "b".to_owned()]),
            ["a/tests/one.rs:2: `#[path]` includes b/tests/support.rs from outside a"]
        );
    }
}
