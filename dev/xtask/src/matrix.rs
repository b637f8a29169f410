//! Counts which conformance cases catch which mutant.

use std::{env, fs, process::ExitCode};

use crate::{
    package,
    run::{Result, cargo, run},
};

/// Runs every case against every mutant and writes `matrix.md` to the target directory. Takes about
/// an hour on two cores.
pub(crate) fn matrix() -> Result<ExitCode> {
    let root = env::current_dir()
        .map_err(|error| format!("failed to get the current directory: {error}"))?;
    let result = root.join(package::target()).join("matrix.md");
    let _ = fs::remove_file(&result); // the tests append to it
    let mut test = cargo(
        "test --release -p lock-testkit --test suite --test real_time -- matrix_of_all --ignored \
         --test-threads 1",
    );
    test.env("LOCK_TESTKIT_MATRIX", &result);
    // The matrix is about the cases, so cut down the random schedules, which dominate the run time.
    if env::var_os("LOCK_TESTKIT_SCHEDULES").is_none() {
        test.env("LOCK_TESTKIT_SCHEDULES", "300");
    }
    run(test)?;
    println!("wrote {}", result.display());
    Ok(ExitCode::SUCCESS)
}
