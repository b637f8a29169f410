//! Runs the simulation of the client with an optimized build.

use std::process::{Command, ExitCode};

use crate::run::{Result, cargo, run};

/// Prepares the test of the fixed seeds, which would take ten times as long without optimization.
pub(crate) fn fixed_seeds() -> Command {
    cargo("test --package lock-simulation --profile simulation --test simulation -- --ignored")
}

/// Runs fresh seeds. It goes on after a failure, so that a minor alarm cannot hide a serious one.
pub(crate) fn nightly() -> Result<String> {
    run(command(&["20m", "--failures", "100"])).map(|()| String::new())
}

/// Prepares the simulation's command, which parses its own arguments.
fn command(arguments: &[&str]) -> Command {
    let mut simulate = cargo("run --package lock-simulation --profile simulation --");
    simulate.args(arguments);
    simulate
}

/// Runs the simulation without a time limit, since the caller chooses how long it takes.
pub(crate) fn simulate(arguments: &[&str]) -> Result<ExitCode> {
    let status =
        command(arguments).status().map_err(|error| format!("failed to run cargo: {error}"))?;
    Ok(status
        .code()
        .and_then(|code| u8::try_from(code).ok())
        .map_or(ExitCode::FAILURE, ExitCode::from))
}
