//! Measuring the latency and throughput of locks on a store.

use std::time::{Duration, Instant};

use leasehold::{LockClient, OwnerToken};
use serde_json::json;

use crate::args::BenchArgs;
use crate::end::Result;
use crate::store::Store;
use crate::{drain, say};

/// How many tasks run concurrently in the second measurement.
const TASKS: usize = 32;

/// `lockctl bench`
pub(crate) async fn bench(store: &Store, args: &BenchArgs, json: bool) -> Result<u8> {
    // Within one client, a lock would be handed over without waiting on the store.
    let locks = store.connect().await?;
    let other = store.connect().await?;
    drain(&locks, measure(&locks, &other, args, json)).await
}

async fn measure(
    locks: &LockClient,
    other: &LockClient,
    args: &BenchArgs,
    json: bool,
) -> Result<u8> {
    let key = format!("lockctl/bench/{}", OwnerToken::mint()?.fingerprint());
    let started = Instant::now();
    let alone = cycles(locks, &key, args.time).await?;
    report("acquire and release", alone, started, json);

    let started = Instant::now();
    let tasks = (0..TASKS).map(|task| {
        let locks = locks.clone();
        let key = format!("{key}/{task}");
        let time = args.time;
        tokio::task::spawn_local(async move { cycles(&locks, &key, time).await })
    });
    let mut all = Vec::new();
    for task in tasks.collect::<Vec<_>>() {
        all.extend(task.await.unwrap_or_else(|_| Ok(Vec::new()))?);
    }
    report(&format!("the same, {TASKS} keys at a time"), all, started, json);

    // Two clients pass the lock back and forth. The holder pauses so that the other starts waiting.
    let started = Instant::now();
    let mut hand_overs = Vec::new();
    let [mut holder, mut waiter] = [locks, other];
    let mut guard = holder.lock(&*key).acquire().await?;
    while started.elapsed() < args.time {
        let waiting = waiter.lock(&*key).acquire();
        let release = async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            let now = Instant::now();
            guard.release().await.map(|()| now)
        };
        let acquire = async { waiting.await.map(|guard| (guard, Instant::now())) };
        let (acquired, released_at) = tokio::join!(acquire, release);

        let (next, granted_at) = acquired?;
        hand_overs.push(granted_at.saturating_duration_since(released_at?));
        guard = next;
        std::mem::swap(&mut holder, &mut waiter);
    }

    guard.release().await?;
    report("from the release of one client to the grant of the next", hand_overs, started, json);
    Ok(0)
}

/// Acquires and releases a key in a loop, and returns the duration of each cycle.
async fn cycles(locks: &LockClient, key: &str, time: Duration) -> leasehold::Result<Vec<Duration>> {
    let started = Instant::now();
    let mut times = Vec::new();
    while started.elapsed() < time {
        let now = Instant::now();
        locks.lock(key).acquire().await?.release().await?;
        times.push(now.elapsed());
    }
    Ok(times)
}

/// Prints one measurement. Scripts select it by `what`, so those texts must stay as they are.
fn report(what: &str, mut times: Vec<Duration>, started: Instant, json: bool) {
    let per_second = times.len() as f64 / started.elapsed().as_secs_f64();
    times.sort_unstable();
    let percentile = |n: usize| times.get(times.len() * n / 100).copied().unwrap_or_default();
    let p50 = percentile(50);
    let p99 = percentile(99);
    if json {
        let p50 = p50.as_secs_f64();
        let p99 = p99.as_secs_f64();
        say::json(&json!({ "what": what, "per_second": per_second, "p50_s": p50, "p99_s": p99 }));
    } else {
        say::line(&format!("{what}: p50 {p50:.1?}, p99 {p99:.1?}, {per_second:.0} per second"));
    }
}
