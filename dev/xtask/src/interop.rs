//! Installs Python and Node.js lock libraries under `target/` and benchmarks our locks with them.

use std::process::ExitCode;

use crate::{
    bench,
    run::{Result, command, run},
};

/// Where `dev/bench/src/interop.rs` looks for the libraries.
const DIRECTORY: &str = "target/interop";

const PYTHON: &str = "redis==8.2.1";
const NODE: &str = "redlock@4.2.0 ioredis@6.2.0";

/// Installs the libraries with pip and npm, then runs the scenarios that need them.
pub(crate) fn interop(args: &[&str]) -> Result<ExitCode> {
    for line in [
        format!("python3 -m venv {DIRECTORY}/venv"),
        format!("{DIRECTORY}/venv/bin/python -m pip install --quiet {PYTHON}"),
        format!("npm install --prefix {DIRECTORY} --no-audit --no-fund --save-exact {NODE}"),
    ] {
        run(command(&line))?;
    }
    bench::bench(&[&["interop"], args].concat())
}
