//! Reads the workspace manifest and the members' manifests.

use std::{fs, path::Path};

use crate::run::Result;

/// Reads the first `key = "value"` of the root manifest.
pub(crate) fn value_of(key: &str) -> Result<String> {
    value(&read("Cargo.toml")?, key)
        .map(str::to_owned)
        .ok_or_else(|| format!("Cargo.toml has no `{key}`"))
}

/// Lists the members of the workspace.
pub(crate) fn members() -> Result<Vec<String>> {
    members_in(&read("Cargo.toml")?).ok_or_else(|| "Cargo.toml has no `members`".to_owned())
}

/// Lists the members of the workspace that are published.
pub(crate) fn published() -> Result<Vec<String>> {
    let mut published = members()?;
    let mut failed = Ok(());
    published.retain(|name| match read(&format!("{name}/Cargo.toml")) {
        Ok(manifest) => !is_private(&manifest),
        Err(error) => {
            failed = Err(error);
            false
        }
    });
    failed.map(|()| published)
}

/// Lists the published members that are libraries.
pub(crate) fn libraries() -> Result<Vec<String>> {
    let mut libraries = published()?;
    libraries.retain(|name| Path::new(name).join("src/lib.rs").exists());
    Ok(libraries)
}

/// Lists the features of a member, other than `default`.
pub(crate) fn features(member: &str) -> Result<Vec<String>> {
    Ok(features_in(&read(&format!("{member}/Cargo.toml"))?).map(str::to_owned).collect())
}

fn features_in(manifest: &str) -> impl Iterator<Item = &str> {
    let table = manifest.lines().skip_while(|line| *line != "[features]").skip(1);
    let entries = table.take_while(|line| !line.starts_with('['));
    let names = entries.filter_map(|line| Some(line.split_once(" = [")?.0));
    names.filter(|name| *name != "default" && !name.starts_with('#'))
}

/// Lists the members that have an integration test with this name.
pub(crate) fn members_with_test(name: &str) -> Result<Vec<String>> {
    let files = [format!("tests/{name}.rs"), format!("tests/{name}/main.rs")];
    let mut members = members()?;
    members.retain(|member| files.iter().any(|file| Path::new(member).join(file).exists()));
    Ok(members)
}

/// Lists the test targets that `cargo test` skips by default, as `crate/target`.
pub(crate) fn opt_in_tests() -> Result<Vec<String>> {
    let mut found = Vec::new();
    for name in members()? {
        let manifest = read(&format!("{name}/Cargo.toml"))?;
        found.extend(opt_in_tests_in(&manifest).map(|target| format!("{name}/{target}")));
    }
    Ok(found)
}

/// Finds the names of the `[[test]]` entries with `test = false`.
fn opt_in_tests_in(manifest: &str) -> impl Iterator<Item = &str> {
    let entries = manifest.split("\n[[test]]").skip(1);
    let entries = entries.map(|rest| rest.split("\n[").next().unwrap_or_default());
    let opt_in = entries.filter(|entry| entry.lines().any(|line| line.trim() == "test = false"));
    opt_in.filter_map(|entry| value(entry, "name"))
}

fn read(file: &str) -> Result<String> {
    fs::read_to_string(file).map_err(|error| format!("failed to read {file}: {error}"))
}

fn members_in(manifest: &str) -> Option<Vec<String>> {
    let (_, rest) = manifest.split_once("members = [")?;
    let (list, _) = rest.split_once(']')?;
    let names = list.split(',').map(|name| name.trim().trim_matches('"').to_owned());
    Some(names.filter(|name| !name.is_empty()).collect())
}

fn is_private(manifest: &str) -> bool {
    manifest.lines().any(|line| line.trim() == "publish = false")
}

fn value<'a>(manifest: &'a str, key: &str) -> Option<&'a str> {
    manifest.lines().find_map(|line| {
        let value = line.strip_prefix(key)?.trim_start().strip_prefix('=')?;
        value.trim().strip_prefix('"')?.split('"').next()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_value_by_exact_key() {
        let manifest = "[workspace.package]\nversion = \"0.1.0\"\nrust-version = \"1.88\" # x\n";
        assert_eq!(value(manifest, "version"), Some("0.1.0"));
        assert_eq!(value(manifest, "rust-version"), Some("1.88"));
        assert_eq!(value(manifest, "rust"), None);
    }

    #[test]
    fn members_are_read_from_one_line_or_several() {
        let expected = Some(vec!["a".to_owned(), "b".to_owned()]);
        assert_eq!(members_in("[workspace]\nmembers = [\"a\", \"b\"]\n"), expected);
        assert_eq!(members_in("members = [\n    \"a\",\n    \"b\",\n]\n"), expected);
        assert_eq!(members_in("[package]\n"), None);
    }

    #[test]
    fn lists_opt_in_test_targets() {
        let manifest = "[package]\nname = \"a\"\n\n[[test]]\nname = \"quick\"\n\n\
                        [[test]]\nname = \"slow\"\ntest = false\n\n[lints]\nworkspace = true\n";
        assert_eq!(opt_in_tests_in(manifest).collect::<Vec<_>>(), ["slow"]);
    }

    #[test]
    fn lists_features_other_than_default() {
        let manifest = "[features]\ndefault = [\"a\"]\n# A comment.\na = []\n\
                        b = [\n    \"a\",\n]\n\n[package.metadata]\nc = []\n";
        assert_eq!(features_in(manifest).collect::<Vec<_>>(), ["a", "b"]);
    }

    #[test]
    fn publish_false_makes_a_package_private() {
        assert!(is_private("[package]\nname = \"a\"\npublish = false\n"));
        assert!(!is_private("[package]\nname = \"a\"\n"));
    }
}
