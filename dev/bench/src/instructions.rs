//! Counts the client's instructions per cycle with callgrind. Machine load does not affect this.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::Options;

/// The difference between two runs cancels out the cost of starting up.
const RUNS: [u64; 2] = [1_000, 11_000];

pub(crate) fn run(options: &Options) -> Result<()> {
    for build in &options.builds {
        let extra = count(&build.program, RUNS[1])? - count(&build.program, RUNS[0])?;
        let per_cycle = extra / (RUNS[1] - RUNS[0]);
        println!("{}: {per_cycle} instructions per cycle on memory://", build.name);
    }
    Ok(())
}

fn count(program: &Path, cycles: u64) -> Result<u64> {
    let directory = lock_harness::directory();
    let profile = directory.path().join("profile");
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--quiet", "--tool=callgrind"]);
    valgrind.arg(format!("--callgrind-out-file={}", profile.display()));
    valgrind.arg(program).args(["cycles", &cycles.to_string()]);
    let status = valgrind.status().context("cannot run `valgrind`; is it installed?")?;
    ensure!(status.success(), "valgrind failed: {status}");
    let profile = fs::read_to_string(profile)?;
    let total = profile.lines().find_map(|line| line.strip_prefix("summary: "));
    Ok(total.context("callgrind's profile has no summary")?.parse()?)
}

/// Acquires and releases a `memory://` lock in one task. This is what callgrind runs.
pub(crate) fn cycles(count: u64) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let locks = leasehold::connect("memory://").await?;
        for _ in 0..count {
            locks.lock("key").acquire().await?.release().await?;
        }
        Ok(())
    })
}
