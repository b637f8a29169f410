//! Runs the example programs.

use std::{
    fs, io,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use super::session::Session;
use crate::{
    package,
    run::{Result, cargo, run, stream, try_all},
};

/// How long one example may run, not counting its build.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Builds and runs every example.
pub(super) fn run_all(session: &mut Session) -> Result<String> {
    let names = names().map_err(|error| format!("failed to list the examples: {error}"))?;
    // The tests use the same features, so nothing is recompiled.
    run(cargo("build --workspace --all-features --examples"))?;
    try_all(&names, |name| run_one(session, name)).map(|()| String::new())
}

fn names() -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir("examples")? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            names.extend(path.file_stem().map(|stem| stem.to_string_lossy().into_owned()));
        }
    }
    names.sort();
    Ok(names)
}

/// Runs one example, and prints its output only if it fails.
fn run_one(session: &mut Session, name: &str) -> Result {
    let mut example = Command::new(package::target().join("debug/examples").join(name));
    session.prepare(example.stdin(Stdio::null()))?;

    let start = Instant::now();
    let mut output = String::new();
    let outcome = stream(example, TIMEOUT, |line| {
        output += line;
        output.push('\n');
    });
    let seconds = start.elapsed().as_secs_f32();
    let error = match outcome {
        Ok(status) if status.success() => {
            println!("example {name}: ok, {seconds:.1} s");
            return Ok(());
        }
        Ok(status) => status.to_string(),
        Err(error) => error,
    };
    print!("example {name}: failed, {seconds:.1} s: {error}\n{output}");
    Err(format!("example {name}: {error}"))
}
