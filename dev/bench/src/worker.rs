//! The child process that uses the locks. It reads one order per line, and replies with its turns.
//!
//! A baseline is an older build of this code, so changing the messages invalidates baselines. The
//! scripts in `interop/` implement [`Order::Run`] too.

use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::library::{Claim, Client, Guard, Key, Library};
use crate::turn::{Turn, now, time_until};

/// The worker's command-line argument.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Job {
    pub(crate) library: Library,
    pub(crate) url: String,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Order {
    Run(Load),
    /// Like `Run`, but the holds vary by half of their length, and the numbers of permits from one
    /// to the claim's. Errors are recorded instead of ending the run, and every task stops at
    /// `until`, even if it is waiting.
    KeepBusy(Load),
    /// Each task acquires once, and holds on until `until` or until this many tasks have entered.
    Fill(Load, u32),
    /// Acquires this key and keeps it.
    Acquire(u32),
    /// Releases the lock that was acquired last.
    Release,
}

/// Tasks that acquire, hold and release in a loop. Each takes at least one turn.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Load {
    pub(crate) tasks: u32,
    /// The number of the first task, so that the numbers are unique across processes.
    pub(crate) first_task: u32,
    /// Whether all tasks use `common_key`, instead of one key each.
    pub(crate) is_contended: bool,
    pub(crate) common_key: u32,
    pub(crate) claim: Claim,
    pub(crate) hold_ms: u64,
    /// No task starts another turn after this reading of [`now`], or after `max_turns`.
    pub(crate) until: u64,
    pub(crate) max_turns: usize,
}

impl Load {
    /// One task on a free key. The limit on turns keeps the replies of in-process locks small.
    pub(crate) const ALONE: Self = Self {
        tasks: 1,
        first_task: 0,
        is_contended: false,
        common_key: 0,
        claim: Claim::Exclusive,
        hold_ms: 0,
        until: u64::MAX,
        max_turns: 20_000,
    };

    fn key(&self, task: u32) -> Key {
        Key::new(if self.is_contended { self.common_key } else { task })
    }
}

pub(crate) fn run(job: &Job) -> Result<()> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let client = Arc::new(runtime.block_on(Client::connect(job.library, &job.url))?);
    let mut held = Vec::new();
    println!("[]"); // ready
    for line in std::io::stdin().lines() {
        let turns = match serde_json::from_str(&line?)? {
            Order::Run(load) => runtime.block_on(async {
                client.prepare(&load.key(load.first_task), load.claim).await?;
                join(spawn(&client, load, take_turns)).await
            })?,
            Order::KeepBusy(load) => {
                runtime.block_on(async { join(spawn(&client, load, keep_busy)).await })?
            }
            Order::Fill(load, enough) => runtime.block_on(fill(&client, load, enough))?,
            Order::Acquire(key) => {
                // In a task, as in `Run`: waking the main thread would add to the handoff time.
                let client = Arc::clone(&client);
                let task = runtime.spawn(async move {
                    enter(&client, &Key::new(key), Claim::Exclusive, 0).await
                });
                held.push(runtime.block_on(task)??);
                Vec::new()
            }
            Order::Release => {
                let (guard, turn) = held.pop().context("no lock is held")?;
                vec![runtime.block_on(runtime.spawn(leave(guard, turn)))??]
            }
        };
        println!("{}", serde_json::to_string(&turns)?);
    }
    Ok(())
}

fn spawn<F>(
    client: &Arc<Client>,
    load: Load,
    work: impl Fn(Arc<Client>, Load, u32) -> F,
) -> JoinSet<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    let tasks = load.first_task..load.first_task + load.tasks;
    tasks.map(|task| work(Arc::clone(client), load, task)).collect()
}

async fn join(mut tasks: JoinSet<Result<Vec<Turn>>>) -> Result<Vec<Turn>> {
    let mut turns = Vec::new();
    while let Some(result) = tasks.join_next().await {
        turns.append(&mut result??);
    }
    Ok(turns)
}

async fn take_turns(client: Arc<Client>, load: Load, task: u32) -> Result<Vec<Turn>> {
    let key = load.key(task);
    let hold = Duration::from_millis(load.hold_ms);
    let mut turns = Vec::new();
    loop {
        let (guard, turn) = enter(&client, &key, load.claim, task).await?;
        match load.hold_ms {
            0 => {}
            // tokio's timer rounds up to the next millisecond, which would distort a short hold.
            1..=10 => tokio::task::spawn_blocking(move || std::thread::sleep(hold)).await?,
            _ => sleep(hold).await,
        }
        let turn = leave(guard, turn).await?;
        turns.push(turn);
        if turn.done >= load.until || turns.len() >= load.max_turns {
            return Ok(turns);
        }
    }
}

async fn keep_busy(client: Arc<Client>, load: Load, task: u32) -> Result<Vec<Turn>> {
    let key = load.key(task);
    let mut turns = Vec::new();
    while now() < load.until {
        let claim = match load.claim {
            Claim::Permits { limit, count } => {
                Claim::Permits { limit, count: fastrand::u32(1..=count) }
            }
            claim => claim,
        };
        match timeout(time_until(load.until), enter(&client, &key, claim, task)).await {
            Ok(Ok((guard, turn))) => {
                let hold = Duration::from_millis(load.hold_ms).mul_f64(0.5 + fastrand::f64());
                sleep(hold.min(time_until(load.until))).await;
                turns.push(Turn { left: now(), further_permits: claim.weight() - 1, ..turn });
                if let Ok(Err(error)) = timeout(time_until(load.until), guard.release()).await {
                    turns.push(failed(&error));
                }
            }
            Ok(Err(error)) => turns.push(failed(&error)),
            Err(_) => break,
        }
    }
    Ok(turns)
}

async fn fill(client: &Arc<Client>, load: Load, enough: u32) -> Result<Vec<Turn>> {
    let mut tasks = spawn(client, load, |client, load, task| async move {
        enter(&client, &load.key(task), load.claim, task).await
    });
    let mut held = Vec::new();
    let mut turns = Vec::new();
    while held.len() < enough as usize {
        match timeout(time_until(load.until), tasks.join_next()).await {
            Ok(Some(result)) => match result? {
                Ok(entered) => held.push(entered),
                Err(error) => turns.push(failed(&error)),
            },
            // Other processes may still be waiting.
            Ok(None) | Err(_) => {
                sleep(time_until(load.until)).await;
                break;
            }
        }
    }
    turns.extend(held.iter().map(|&(_, turn)| Turn { left: now(), ..turn }));
    Ok(turns)
}

/// Records an error, and prints it if it is the first.
fn failed(error: &anyhow::Error) -> Turn {
    static FIRST: Once = Once::new();
    FIRST.call_once(|| eprintln!("warning: {error:#}"));
    Turn { has_failed: true, ..Turn::default() }
}

async fn enter(client: &Client, key: &Key, claim: Claim, task: u32) -> Result<(Guard, Turn)> {
    let asked = now();
    let guard = client.acquire(key, claim).await?;
    let entered = now();
    let token = guard.fencing_token();
    Ok((guard, Turn { key: key.number, task, asked, entered, token, ..Turn::default() }))
}

async fn leave(guard: Guard, turn: Turn) -> Result<Turn> {
    let left = now();
    guard.release().await?;
    Ok(Turn { left, done: now(), ..turn })
}
