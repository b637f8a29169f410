//! A process that uses locks. It reads one order per line, and answers each with its counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::contender::{Client, Guard, How, Library};

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Job {
    pub(crate) library: Library,
    pub(crate) url: String,
    pub(crate) pool: u32,
    pub(crate) key: String,
    pub(crate) how: How,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Order {
    Report,
    /// Keeps so many locks. Readers share the key; other locks have one each.
    Hold(u32),
    /// Acquires and releases the key so many times.
    Cycle(u32),
    /// Starts so many tasks that acquire and release the key until the process ends.
    Compete(u32),
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Counters {
    /// The clock of the machine, and the CPU time of the process, in ns.
    pub(crate) now: u64,
    pub(crate) cpu: u64,
    /// Resident memory.
    pub(crate) bytes: u64,
    pub(crate) turns: u64,
    pub(crate) lost: usize,
}

struct Work {
    client: Client,
    key: String,
    how: How,
    turns: AtomicU64,
}

pub(crate) fn main(job: &Job) -> Result<()> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let client = runtime.block_on(Client::connect(job.library, &job.url, job.pool))?;
    let work = Arc::new(Work { client, key: job.key.clone(), how: job.how, turns: 0.into() });
    let mut guards = Vec::new();
    for line in std::io::stdin().lines() {
        match serde_json::from_str(&line?)? {
            Order::Report => {}
            Order::Hold(locks) => guards = runtime.block_on(work.hold(locks))?,
            Order::Cycle(times) => {
                runtime.block_on(runtime.spawn(Arc::clone(&work).cycle(times)))??;
            }
            Order::Compete(tasks) => {
                (0..tasks).for_each(|_| drop(runtime.spawn(Arc::clone(&work).compete())));
            }
        }
        let counters = Counters {
            now: clock::now(),
            cpu: clock::cpu(),
            turns: work.turns.load(Ordering::Relaxed),
            bytes: resident()?,
            lost: guards.iter().filter(|guard| guard.is_lost()).count(),
        };
        println!("{}", serde_json::to_string(&counters)?);
    }
    Ok(())
}

impl Work {
    async fn hold(&self, locks: u32) -> Result<Vec<Guard>> {
        let acquire = async |number| match self.how {
            How::Shared => self.client.acquire(&self.key, self.how).await,
            _ => self.client.acquire(&format!("{}/{number}", self.key), self.how).await,
        };
        stream::iter(0..locks).map(acquire).buffer_unordered(8).try_collect().await
    }

    async fn cycle(self: Arc<Self>, times: u32) -> Result<()> {
        for _ in 0..times {
            self.client.acquire(&self.key, self.how).await?.release().await?;
            self.turns.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn compete(self: Arc<Self>) {
        if let Err(error) = self.cycle(u32::MAX).await {
            eprintln!("error: {error:#}");
            std::process::exit(1); // with fewer tasks, the numbers would be those of another point
        }
    }
}

fn resident() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
    Ok(line.context("the kernel does not report `RssAnon`")?.trim().parse::<u64>()? * 1024)
}
