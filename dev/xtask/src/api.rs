//! Compares the public API of each library with every released version.

pub(crate) mod exports;

use std::{fs, path::Path, process::Command};

use crate::{
    manifest,
    run::{Result, command, output, run, try_all},
    tools,
};

/// The released commits, one per line.
pub(crate) const RELEASED: &str = include_str!("../../compat/RELEASED");

const FACADE: &str = "leasehold";

/// Fails if a program that compiles against a released version might no longer compile.
pub(crate) fn check() -> Result<String> {
    let exists = |object: String| output(command(&format!("git cat-file -e {object}"))).is_ok();
    if let Some(missing) = RELEASED.lines().find(|commit| !exists(format!("{commit}^{{commit}}"))) {
        return Err(format!(
            "released commit {missing} is not in the history; run `git fetch --unshallow`"
        ));
    }
    let tool = tools::from_crates_io("cargo-semver-checks")?;
    let mut compared = Vec::new();
    try_all(RELEASED.lines(), |commit| {
        let mut libraries = manifest::libraries()?;
        libraries.retain(|name| exists(format!("{commit}:{name}/Cargo.toml")));
        compared.push(format!("{} crates against {commit:.7}", libraries.len()));
        let (facade, others): (Vec<_>, _) = libraries.into_iter().partition(|name| name == FACADE);
        let mut outcomes = vec![compare(&tool, commit, &others, "--all-features")];
        if !facade.is_empty() {
            // The facade's features add only re-exports, which the tool cannot follow. They would
            // also compile the released `lock-sqlite` with a `rusqlite` that is too new for it.
            outcomes.push(compare(&tool, commit, &facade, "--default-features"));
            outcomes.push(compare_exports(commit));
        }
        try_all(outcomes, |outcome| outcome)
    })?;
    Ok(compared.join(", "))
}

/// Runs `cargo-semver-checks` on some crates.
fn compare(tool: &Path, commit: &str, crates: &[String], features: &str) -> Result {
    // Several releases share a version number, so the tool cannot infer the release type.
    let mut check = Command::new(tool);
    check.args(["semver-checks", "--release-type", "minor", features, "--baseline-rev", commit]);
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
    let current = fs::read_to_string(&root).map_err(|error| format!("{root}: {error}"))?;
    let current = exports::of(&current);
    try_all(released, |export| match current.contains(&export) {
        true => Ok(()),
        false => Err(format!("`{FACADE}::{}` differs from {commit:.7}", export.name)),
    })
}
