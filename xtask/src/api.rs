//! Compares the public API of each library with every released version.

use std::process::Command;

use crate::{
    manifest,
    run::{Result, command, output, run, try_all},
    tools,
};

/// The released commits, one per line.
pub(crate) const RELEASED: &str = include_str!("../../compat/RELEASED");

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
        // The version number has not changed, so the tool cannot infer the release type.
        let mut check = Command::new(&tool);
        check.args(["semver-checks", "--release-type", "minor", "--all-features"]);
        check.args(["--baseline-rev", commit]);
        check.args(libraries.iter().flat_map(|name| ["--package", name]));
        // The tool uses a separate target directory for each crate, and would compile the
        // shared dependencies dozens of times.
        check.env("CARGO_BUILD_BUILD_DIR", tools::directory("semver-checks-build")?);
        compared.push(format!("{} crates against {commit:.7}", libraries.len()));
        run(check)
    })?;
    Ok(compared.join(", "))
}
