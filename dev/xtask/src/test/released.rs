//! Runs the newest release's manual, examples and example backend on today's crates.
//!
//! They stand in for the programs that follow that release's documentation, and are unchanged
//! except for the changelog's upgrade steps.

use std::{fs, path::Path};

use super::{servers, session::Session};
use crate::{
    releases,
    run::{self, Result, cargo, command, try_all},
    tools,
};

/// What is taken from the release, as patterns for git.
const PROGRAMS: [&str; 5] = ["*.md", "docs", "examples", "*/examples/*", ":!dev"];

/// The upgrade steps that the release's programs need: a file, a text in it, and its replacement.
///
/// Empty this list after each release.
const UPGRADE_STEPS: [(&str, &str, &str); 2] = [
    ("examples/backend/Cargo.toml", r#""0.4""#, r#""0.5""#),
    (
        "examples/backend/src/store.rs",
        "set_response_timeout(None)",
        "set_response_timeout(Some(Duration::from_secs(5)))",
    ),
];

const EXAMPLES: &str = "-p examples -p recipes -p service -p tasks";

pub(super) fn run(session: &mut Session) -> Result<String> {
    let commit = releases::newest()?;
    let root = tools::directory("released-programs")?;
    let tree = tools::empty_directory("released-programs/tree")?;
    assemble(commit, &tree)?;

    let mut commands = vec![
        "test --workspace --all-features --no-fail-fast --doc".to_owned(),
        "build --workspace --all-features --examples".to_owned(),
        format!("test {EXAMPLES} --all-features --no-fail-fast"),
    ];
    let programs = run::output(command(&format!("git ls-tree --name-only {commit}:examples")))?;
    let programs = programs.lines().filter_map(|file| file.strip_suffix(".rs"));
    commands.extend(programs.map(|name| format!("run --all-features --example {name}")));
    // Most cases spend their time waiting for leases to expire.
    commands.push("test --manifest-path examples/backend/Cargo.toml -- --test-threads=16".into());

    servers::ensure(&[servers::REDIS])?;
    let redis = servers::redis()?;
    try_all(commands, |words| {
        let mut cargo = cargo(&words);
        cargo.env("REDIS_SERVER", redis.get_program());
        cargo.current_dir(&tree).env("CARGO_TARGET_DIR", root.join("target"));
        session.run(cargo)
    })?;
    Ok(format!("{commit:.8}, after {} upgrade steps", UPGRADE_STEPS.len()))
}

/// Copies the latest commit to `tree`, and replaces its programs with those of `release`.
fn assemble(release: &str, tree: &Path) -> Result {
    let failed = |error| format!("failed to prepare {}: {error}", tree.display());
    let archive = tree.with_extension("tar");
    for (commit, paths) in [("HEAD", &[":!examples"][..]), (release, &PROGRAMS)] {
        let mut git = command(&format!("git archive {commit} --output"));
        git.arg(&archive).args(paths);
        run::run(git)?;
        // `-m` gives the files the current time, so that Cargo reuses no build of other contents.
        let mut tar = command("tar -xmf");
        tar.arg(&archive).arg("-C").arg(tree);
        run::run(tar)?;
    }

    try_all(UPGRADE_STEPS, |(file, old, new)| {
        let text = fs::read_to_string(tree.join(file)).map_err(failed)?;
        if !text.contains(old) {
            return Err(format!("{file} of {release:.8} has no `{old}`; delete that upgrade step"));
        }
        fs::write(tree.join(file), text.replace(old, new)).map_err(failed)
    })
}
