//! Asks `cargo metadata` what the manifests of the workspace declare.
//!
//! A member is identified by its directory, such as `dev/compat`. The directory of a published
//! crate is also its name.

use std::{path::Path, process::Stdio, sync::LazyLock};

use serde_json::Value;

use crate::run::{Result, cargo, output};

/// The crate whose version and minimum Rust version stand for those of the workspace.
const FACADE: &str = "leasehold";

/// Returns the version that the published crates share.
pub(crate) fn version() -> Result<String> {
    text(&find(workspace()?, FACADE)?.package, "version")
}

/// Returns the versions of a normal dependency that a member accepts, such as `>=0.32, <0.45`.
pub(crate) fn requirement(member: &str, dependency: &str) -> Result<String> {
    let dependencies = &find(workspace()?, member)?.package["dependencies"];
    let declared = items(dependencies)
        .find(|declared| declared["name"] == dependency && declared["kind"].is_null())
        .ok_or_else(|| format!("{member} does not depend on {dependency}"))?;
    text(declared, "req")
}

/// Lists the members of the workspace.
pub(crate) fn members() -> Result<Vec<String>> {
    members_where(|_| true)
}

/// Lists the members of the workspace that are published.
pub(crate) fn published() -> Result<Vec<String>> {
    members_where(Member::is_published)
}

/// Lists the published members that are only libraries. That leaves out `lockctl`, which needs Unix
/// and is not part of the facade.
pub(crate) fn libraries() -> Result<Vec<String>> {
    members_where(|member| member.is_published() && member.targets("bin").next().is_none())
}

/// Lists the members that have an integration test with this name.
pub(crate) fn members_with_test(name: &str) -> Result<Vec<String>> {
    members_where(|member| member.targets("test").any(|target| target["name"] == name))
}

/// Lists the features of a member, other than `default`.
pub(crate) fn features(member: &str) -> Result<Vec<String>> {
    Ok(find(workspace()?, member)?.features())
}

/// Returns the arguments of `cargo rustdoc` that a member's settings for docs.rs stand for. They
/// end with those for rustdoc itself.
pub(crate) fn docs_rs_arguments(member: &str) -> Result<Vec<String>> {
    let settings = &find(workspace()?, member)?.package["metadata"]["docs"]["rs"];
    let words = |key| items(&settings[key]).filter_map(Value::as_str);
    let features = (settings["all-features"] == true).then_some("--all-features");
    let for_cargo = features.into_iter().chain(words("cargo-args"));
    Ok(for_cargo.chain(["--"]).chain(words("rustdoc-args")).map(str::to_owned).collect())
}

/// Lists the test targets that `cargo test` skips by default, as `crate/target`.
pub(crate) fn opt_in_tests() -> Result<Vec<String>> {
    let mut found = Vec::new();
    for member in workspace()? {
        for target in member.targets("test").filter(|target| target["test"] == false) {
            found.push(format!("{}/{}", member.directory, text(target, "name")?));
        }
    }
    Ok(found)
}

struct Member {
    /// The directory, relative to the root of the workspace.
    directory: String,
    /// The member's entry in the `packages` that Cargo reports.
    package: Value,
}

impl Member {
    fn is_published(&self) -> bool {
        // Cargo reports `publish = false` as an empty list of registries.
        self.package["publish"].as_array().is_none_or(|registries| !registries.is_empty())
    }

    fn targets(&self, kind: &str) -> impl Iterator<Item = &Value> {
        items(&self.package["targets"]).filter(move |target| target["kind"][0] == kind)
    }

    fn features(&self) -> Vec<String> {
        let features = self.package["features"].as_object().into_iter().flatten();
        features.map(|(name, _)| name.clone()).filter(|name| name != "default").collect()
    }
}

fn members_where(is_wanted: impl Fn(&Member) -> bool) -> Result<Vec<String>> {
    let wanted = workspace()?.iter().filter(|member| is_wanted(member));
    Ok(wanted.map(|member| member.directory.clone()).collect())
}

fn find<'a>(members: &'a [Member], directory: &str) -> Result<&'a Member> {
    let found = members.iter().find(|member| member.directory == directory);
    found.ok_or_else(|| format!("{directory} is not a member of the workspace"))
}

/// Returns the members of this workspace. Only the first call runs Cargo.
fn workspace() -> Result<&'static [Member]> {
    static MEMBERS: LazyLock<Result<Vec<Member>>> = LazyLock::new(load);
    MEMBERS.as_deref().map_err(String::clone)
}

/// Returns the members of the workspace with the published ones first.
fn load() -> Result<Vec<Member>> {
    // With `--no-deps`, Cargo needs neither the network nor the lock file.
    let mut command = cargo("metadata --no-deps --format-version 1");
    command.stderr(Stdio::inherit());
    let metadata: Value = serde_json::from_str(&output(command)?)
        .map_err(|error| format!("invalid output from `cargo metadata`: {error}"))?;

    let root = text(&metadata, "workspace_root")?;
    let mut members = Vec::new();
    for package in items(&metadata["packages"]) {
        let manifest = text(package, "manifest_path")?;
        let directory = Path::new(&manifest).strip_prefix(&root).ok().and_then(Path::parent);
        let directory = directory.ok_or_else(|| format!("{manifest} is outside {root}"))?;
        members
            .push(Member { directory: directory.display().to_string(), package: package.clone() });
    }

    members.sort_by_key(|member| (!member.is_published(), member.directory.clone()));
    Ok(members)
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(object: &Value, key: &str) -> Result<String> {
    let value = object[key].as_str().map(str::to_owned);
    value.ok_or_else(|| format!("`cargo metadata` reports no `{key}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has(list: Result<Vec<String>>, name: &str) -> bool {
        list.unwrap().iter().any(|listed| listed == name)
    }

    #[test]
    fn finds_the_version_of_the_workspace() {
        assert_eq!(version().unwrap(), env!("CARGO_PKG_VERSION"));
    }

    #[test]
    fn finds_the_requirements_of_normal_dependencies_only() {
        assert!(requirement("lock-sqlite", "rusqlite").unwrap().starts_with(">="));
        assert!(requirement("lock-sqlite", "lock-testkit").is_err());
    }

    #[test]
    fn lists_opt_in_test_targets() {
        assert!(has(opt_in_tests(), "lock-redis/topologies"));
        assert!(!has(opt_in_tests(), "lock-redis/one_server"));
        assert_eq!(members_with_test("one_server").unwrap(), ["lock-redis"]);
    }

    #[test]
    fn lists_features_other_than_default() {
        assert!(has(features("lock-testkit"), "mocks"));
        assert!(!has(features("lock-testkit"), "default"));
        assert!(features("lock-unknown").is_err());
    }

    #[test]
    fn distinguishes_private_members_programs_and_libraries() {
        assert!(has(members(), "dev/xtask") && !has(published(), "dev/xtask"));
        assert!(has(published(), "lockctl") && !has(libraries(), "lockctl"));
        assert!(has(libraries(), "lock-core"));
    }
}
