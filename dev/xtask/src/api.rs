//! Compares the public API of each library with the newest release, which has passed the same
//! check against the one before it.

pub(crate) mod exports;

use std::{path::Path, process::Command};

use crate::{
    manifest, releases,
    run::{Result, command, output, run, try_all},
    sources, tools,
};

const FACADE: &str = "leasehold";

/// Fails if a program that compiles against the newest release might no longer compile, although
/// the version number promises that it does.
pub(crate) fn check() -> Result<String> {
    let commit = releases::newest()?;
    let manifest = output(command(&format!("git show {commit}:Cargo.toml")))?;
    let released = manifest.lines().find_map(|line| line.strip_prefix("version = "));
    let released = released.ok_or("the release has no version")?.trim_matches('"');
    let current = manifest::version()?;
    if !is_compatible(released, &current) {
        return Ok(format!("not compared, since {current} may break the programs of {released}"));
    }

    let exists = |object: String| output(command(&format!("git cat-file -e {object}"))).is_ok();
    let tool = tools::from_crates_io("cargo-semver-checks")?;
    let mut others = manifest::published()?;
    others.retain(|name| name != FACADE && exists(format!("{commit}:{name}/src/lib.rs")));
    let outcomes = [
        compare(&tool, commit, &others, "--all-features"),
        // The facade's features add only re-exports, which the tool cannot follow. They would also
        // compile the released `lock-sqlite` with a `rusqlite` that is too new for it.
        compare(&tool, commit, &[FACADE.to_owned()], "--default-features"),
        compare_exports(commit),
    ];
    try_all(outcomes, |outcome| outcome)?;
    Ok(format!("{} crates against {commit:.7}", others.len() + 1))
}

/// Returns whether two versions agree up to their first part that is not zero, as Cargo requires.
fn is_compatible(one: &str, other: &str) -> bool {
    let mut parts = one.split('.').zip(other.split('.'));
    parts.find(|parts| *parts != ("0", "0")).is_none_or(|(one, other)| one == other)
}

/// Runs `cargo-semver-checks` on some crates.
fn compare(tool: &Path, commit: &str, crates: &[String], features: &str) -> Result {
    // The tool infers from the two version numbers which changes are allowed.
    let mut check = Command::new(tool);
    check.args(["semver-checks", features, "--baseline-rev", commit]);
    check.args(crates.iter().flat_map(|name| ["--package", name]));
    // The tool uses a separate target directory for each crate, and would compile the shared
    // dependencies dozens of times.
    check.env("CARGO_BUILD_BUILD_DIR", tools::directory("semver-checks-build")?);
    run(check)
}

/// Fails if a re-export of the released facade is gone, or has another target or feature.
fn compare_exports(commit: &str) -> Result {
    let root = format!("{FACADE}/src/lib.rs");
    let released = exports::of(&output(command(&format!("git show {commit}:{root}")))?);
    let current = exports::of(&sources::read(root)?);
    try_all(released, |export| match current.contains(&export) {
        true => Ok(()),
        false => Err(format!("`{FACADE}::{}` differs from {commit:.7}", export.name)),
    })
}

#[cfg(test)]
mod tests {
    use super::is_compatible;

    #[test]
    fn the_first_part_that_is_not_zero_decides() {
        assert!(is_compatible("0.2.0", "0.2.7") && is_compatible("1.2.0", "1.3.0"));
        assert!(!is_compatible("0.1.3", "0.2.0") && !is_compatible("0.2.0", "1.2.0"));
    }
}
