//! Runs the benchmarks. They live outside the workspace so that the libraries we compare against
//! do not become its dependencies.

use std::process::ExitCode;

use crate::run::{Result, cargo, run};

/// Builds the benchmark binaries and runs them with the given arguments. `postgres` and `scale` are
/// separate packages.
pub(crate) fn bench(args: &[&str]) -> Result<ExitCode> {
    if args == ["postgres"] {
        let postgres = cargo("run --release --manifest-path bench/postgres/Cargo.toml");
        return run(postgres).map(|()| ExitCode::SUCCESS);
    }
    if let ["scale", args @ ..] = args {
        let mut scale = cargo("run --release --manifest-path bench/scale/Cargo.toml --");
        scale.args(args);
        return run(scale).map(|()| ExitCode::SUCCESS);
    }
    run(cargo("build --release --manifest-path bench/Cargo.toml"))?;
    let mut bench = cargo("run --quiet --release --manifest-path bench/Cargo.toml --");
    bench.args(args);
    run(bench).map(|()| ExitCode::SUCCESS)
}
