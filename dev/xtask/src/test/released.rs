//! Runs the backends and conformance suites of the oldest and the newest release, unchanged, on
//! today's crates.
//!
//! They stand in for third-party code. The API check only shows that such code still compiles.
//!
//! The one exception is a list of skips that starts with `@strict`. It is documented to fail until
//! it names each new opt-in case, so those are added to it.

use std::{fmt::Write as _, fs, path};

use super::session::Session;
use crate::{
    releases,
    run::{Result, cargo, command, output, run, try_all},
    tools,
};

/// The suites, each with a name and a path: a native backend, its clients and a register.
const SUITES: [(&str, &str); 3] = [
    ("backend", "examples/backend/tests/conformance.rs"),
    ("clients", "examples/backend/tests/clients.rs"),
    ("register", "dev/lock-tests/tests/register/main.rs"),
];

/// A commit, one of its strict lists of skips, and the opt-in cases that have been added since.
///
/// A case that is listed here and runs fails its suite, so the lists cannot hide anything else.
const ADDED_SINCE: [(&str, &str, &[&str]); 1] = [(
    "b17d23b5",
    "dev/lock-tests/tests/register/skips/register_clients.txt",
    &["renewals_continue_while_the_runtime_is_blocked"],
)];

/// The manifest of the released example backend, extended to build all the suites.
const MANIFEST: &str = r#"[workspace]

[package]
name = "lock-folder"
edition = "2024"

[lib]
path = "examples/backend/src/lib.rs"

[profile.dev]
debug = false
incremental = false

[dependencies]
async-trait = "0.1"
fastrand = "2"
httpdate = "1"
serde_json = "1"
tempfile = "3"
tokio = { version = "1", features = ["sync"] }
"#;

const CRATES: [&str; 4] = ["lock-core", "lock-memory", "lock-register", "lock-testkit"];

pub(super) fn run_suites(session: &mut Session) -> Result<String> {
    let mut ran = Vec::new();
    try_all(releases::ends_since(""), |commit| {
        ran.push(format!("{} from {commit:.7}", run_suites_of(session, commit)?));
        Ok(())
    })?;
    Ok(ran.join(", "))
}

/// Returns the number of suites that the commit has.
fn run_suites_of(session: &mut Session, commit: &str) -> Result<usize> {
    let failed = |error| format!("failed to prepare the suites of {commit:.7}: {error}");
    let files = output(command(&format!("git ls-tree -r --name-only {commit}")))
        .map_err(|error| format!("{error}; in a shallow clone, run `git fetch --unshallow`"))?;
    let suites = SUITES.iter().filter(|(_, path)| files.lines().any(|file| file == *path));

    let root = tools::directory("released-suites")?;
    let tree = root.join(commit);
    let archive = root.join("tree.tar");
    fs::create_dir_all(&tree).map_err(failed)?;
    // Only tests and the example are unpacked, so that no released library can be used by mistake.
    let mut git = command(&format!("git archive {commit} examples/backend"));
    git.args(suites.clone().filter_map(|(_, path)| Some(path.rsplit_once('/')?.0)));
    git.arg("--output").arg(&archive);
    run(git)?;
    // `-m` gives the files the current time. All commits share a package name and a target
    // directory, so Cargo could otherwise reuse the build of another one.
    let mut tar = command("tar -xmf");
    tar.arg(&archive).arg("-C").arg(&tree);
    run(tar)?;

    for (_, list, cases) in ADDED_SINCE.iter().filter(|(since, ..)| commit.starts_with(since)) {
        let released = fs::read_to_string(tree.join(list)).map_err(failed)?;
        fs::write(tree.join(list), format!("{released}\n{}\n", cases.join("\n")))
            .map_err(failed)?;
    }

    let mut manifest = MANIFEST.to_owned();
    for name in CRATES {
        let _ = writeln!(manifest, "{name}.path = {:?}", path::absolute(name).map_err(failed)?);
    }
    // The released pins expect the cases behind these features to run.
    manifest += "lock-testkit.features = [\"processes\", \"recipes\"]\n";
    for (name, path) in suites.clone() {
        let _ = writeln!(manifest, "\n[[test]]\nname = {name:?}\npath = {path:?}");
    }
    fs::write(tree.join("Cargo.toml"), manifest).map_err(failed)?;
    fs::copy("Cargo.lock", tree.join("Cargo.lock")).map_err(failed)?;

    let mut test = cargo("test --quiet --no-fail-fast --test * --manifest-path");
    test.arg(tree.join("Cargo.toml")).arg("--target-dir").arg(root.join("target"));
    // Most cases spend their time waiting for leases to expire.
    test.args(["--", "--test-threads=16"]);
    session.run(test).map(|()| suites.count())
}
