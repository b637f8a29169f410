//! Runs the README's program and the quickstart on Arm64 Linux, under emulation.

use std::{fs::File, io, path::Path, process::Command};

use super::{
    manual,
    program::{Program, facade},
    redis::Redis,
};
use crate::{
    run::{Result, command, run, show, try_all},
    sources::read,
    toolchain::{self, ARM},
};

/// How many processes run the quickstart at once, and how often each of them takes the lock.
const PROCESSES: usize = 3;
const GRANTS_PER_PROCESS: usize = 6;

/// Builds both programs without our lock file, and runs them on Redis and SQLite.
///
/// `redis` is the server's program.
pub(crate) fn arm(redis: Command) -> Result<String> {
    let program = Program::create("arm")?;
    let tokio = "tokio = { version = \"1\", features = [\"macros\", \"rt-multi-thread\"] }\n";
    program.depend_on(&(facade(Path::new("."), "redis,sqlite")? + tokio))?;
    program.write("src/main.rs", &manual::readme_program(&read("README.md")?)?)?;
    program.write("src/bin/quickstart.rs", &read("examples/quickstart.rs")?)?;

    let mut build = toolchain::cargo_for(ARM, "build")?;
    build.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc");
    build.current_dir(program.directory());
    run(build)?;

    let binaries = toolchain::target_directory()?.join(ARM).join("debug");
    let redis = Redis::start(program.directory(), redis)?;
    let sqlite = format!("sqlite://{}/locks.db", program.directory().display());
    try_all([redis.url(), sqlite], |url| {
        manual::run_readme_program(emulated(&binaries.join("application")), &url)?;
        contend(&binaries.join("quickstart"), &url, &program.directory().join("output"))
    })?;

    let grants = PROCESSES * GRANTS_PER_PROCESS;
    Ok(format!("{grants} contended grants on each of Redis and SQLite"))
}

fn emulated(binary: &Path) -> Command {
    let mut qemu = command("qemu-aarch64 -L /usr/aarch64-linux-gnu");
    qemu.arg(binary);
    qemu
}

/// Runs the quickstart in several processes, which share a key and print to one file.
fn contend(quickstart: &Path, url: &str, log: &Path) -> Result {
    let failed = |error: io::Error| format!("failed to run {}: {error}", quickstart.display());
    let output = File::create(log).map_err(failed)?;
    let start = |_| {
        let mut process = emulated(quickstart);
        process.arg(url).stdout(output.try_clone()?);
        show(&process);
        process.spawn()
    };

    let processes: Vec<_> = (0..PROCESSES).map(start).collect();
    try_all(processes, |process| {
        match process.and_then(|mut one| one.wait()).map_err(failed)? {
            status if status.success() => Ok(()),
            status => Err(format!("the quickstart failed on {url}: {status}")),
        }
    })?;

    let printed = read(log)?;
    match exclusive_grants(&printed) {
        Some(grants) if grants == PROCESSES * GRANTS_PER_PROCESS => Ok(()),
        _ => Err(format!("the holders on {url} did not take turns:\n{printed}")),
    }
}

/// Counts the grants in the quickstart's output. Returns `None` if two holders overlapped, or if a
/// fencing token did not increase.
fn exclusive_grants(printed: &str) -> Option<usize> {
    let mut tokens: Vec<u64> = Vec::new();
    let mut is_held = false;
    for line in printed.lines() {
        if let Some((_, token)) = line.split_once(" holds, fencing token ") {
            if is_held {
                return None;
            }
            is_held = true;
            tokens.push(token.parse().ok()?);
        } else if line.ends_with(" releases") {
            is_held = false;
        }
    }
    tokens.is_sorted_by(|earlier, later| earlier < later).then_some(tokens.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_an_overlap_and_a_token_that_does_not_increase() {
        let ann = "ann holds, fencing token 7\n";
        let ben = "ben holds, fencing token 10\n";
        assert_eq!(exclusive_grants(&format!("{ann}ben waits\nann releases\n{ben}")), Some(2));
        assert_eq!(exclusive_grants(&format!("{ann}{ben}")), None);
        assert_eq!(exclusive_grants(&format!("{ann}ann releases\n{ann}")), None);
    }
}
