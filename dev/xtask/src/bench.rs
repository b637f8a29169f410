//! Runs the benchmarks. They live outside the workspace so that the libraries we compare against
//! do not become its dependencies.

use std::process::ExitCode;

use crate::run::{Result, cargo, run};

/// Builds the benchmarks and runs them with the given arguments.
pub(crate) fn bench(args: &[&str]) -> Result<ExitCode> {
    let mut bench = cargo("run --release --manifest-path dev/bench/Cargo.toml --");
    bench.args(args);
    run(bench).map(|()| ExitCode::SUCCESS)
}
