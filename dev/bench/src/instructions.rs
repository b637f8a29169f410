//! Counts the client's instructions per cycle with callgrind. Machine load does not affect this.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::Options;
use crate::store::start_redis;

/// The difference between two runs cancels out the cost of starting up.
const RUNS: [u64; 2] = [1_000, 11_000];

pub(crate) fn run(options: &Options) -> Result<()> {
    let redis = start_redis();
    println!("| Library | Memory | Redis |\n|---|--:|--:|");
    for build in &options.builds {
        let in_memory = per_cycle(&build.program, "leasehold", "memory://")?;
        let on_redis = per_cycle(&build.program, "leasehold", &redis.url)?;
        println!("| {} | {in_memory} | {on_redis} |", build.name);
    }
    let rival = per_cycle(&options.builds[0].program, "rslock", &redis.url)?;
    println!("| rslock | – | {rival} |");
    Ok(())
}

fn per_cycle(program: &Path, library: &str, url: &str) -> Result<u64> {
    let [few, many] = RUNS.map(|cycles| count(program, &[library, url, &cycles.to_string()]));
    Ok((many? - few?) / (RUNS[1] - RUNS[0]))
}

fn count(program: &Path, arguments: &[&str]) -> Result<u64> {
    let directory = lock_harness::directory();
    let profile = directory.path().join("profile");
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--quiet", "--tool=callgrind"]);
    valgrind.arg(format!("--callgrind-out-file={}", profile.display()));
    valgrind.arg(program).arg("cycles").args(arguments);
    let status = valgrind.status().context("cannot run `valgrind`; is it installed?")?;
    ensure!(status.success(), "valgrind failed: {status}");
    let profile = fs::read_to_string(profile)?;
    let total = profile.lines().find_map(|line| line.strip_prefix("summary: "));
    Ok(total.context("callgrind's profile has no summary")?.parse()?)
}

/// Acquires and releases a lock in one task. This is what callgrind runs.
pub(crate) fn leasehold_cycles(url: &str, count: u64) -> Result<()> {
    block_on(async {
        let locks = leasehold::connect(url).await?;
        for _ in 0..count {
            locks.lock("key").acquire().await?.release().await?;
        }
        Ok(())
    })
}

/// Does the same with rslock.
pub(crate) fn rslock_cycles(url: &str, count: u64) -> Result<()> {
    block_on(async {
        let locks = rslock::LockManager::new(vec![url]);
        for _ in 0..count {
            locks.acquire(b"key", crate::library::TTL).await?.release().await;
        }
        Ok(())
    })
}

fn block_on(work: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}
