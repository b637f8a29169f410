//! Measures what locks cost on a store.

use std::time::{Duration, Instant};

use leasehold::{LockClient, OwnerToken};
use serde_json::json;

use crate::args::BenchArgs;
use crate::end::Result;
use crate::say;

/// How many tasks work at the same time in the second measurement.
const TASKS: usize = 32;

/// `lockctl bench`, with two clients, because one hands its locks over by itself
pub(crate) async fn bench(
    locks: &LockClient,
    other: &LockClient,
    args: &BenchArgs,
    json: bool,
) -> Result<u8> {
    let key = format!("lockctl/bench/{}", OwnerToken::mint()?.fingerprint());
    let alone = cycles(locks, &key, args.time).await?;
    tell("acquire and release", &alone, args.time, json);

    let tasks = (0..TASKS).map(|task| {
        let (locks, key) = (locks.clone(), format!("{key}/{task}"));
        let time = args.time;
        tokio::task::spawn_local(async move { cycles(&locks, &key, time).await })
    });
    let mut all = Vec::new();
    for task in tasks.collect::<Vec<_>>() {
        all.extend(task.await.unwrap_or_else(|_| Ok(Vec::new()))?);
    }
    tell(&format!("the same, {TASKS} keys at a time"), &all, args.time, json);

    let (began, mut handed) = (Instant::now(), Vec::new());
    let [mut holds, mut waits] = [locks, other];
    let mut guard = holds.lock(&*key).acquire().await?;
    while began.elapsed() < args.time {
        let waiting = waits.lock(&*key).acquire();
        let release = async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            let now = Instant::now();
            guard.release().await.map(|()| now)
        };
        let (next, released) =
            tokio::join!(async { waiting.await.map(|guard| (guard, Instant::now())) }, release);
        let (next, got) = next?;
        handed.push(got.saturating_duration_since(released?));
        guard = next;
        std::mem::swap(&mut holds, &mut waits);
    }
    guard.release().await?;
    tell("from the release of one client to the grant of the next", &handed, args.time, json);
    Ok(0)
}

/// Acquires and releases a key again and again, and returns how long each time took.
async fn cycles(locks: &LockClient, key: &str, time: Duration) -> leasehold::Result<Vec<Duration>> {
    let (began, mut times) = (Instant::now(), Vec::new());
    while began.elapsed() < time {
        let now = Instant::now();
        locks.lock(key).acquire().await?.release().await?;
        times.push(now.elapsed());
    }
    Ok(times)
}

fn tell(what: &str, times: &[Duration], during: Duration, json: bool) {
    let mut times = times.to_vec();
    times.sort_unstable();
    let at = |part: usize| times.get(times.len() * part / 100).copied().unwrap_or_default();
    let (half, most, count) = (at(50), at(99), times.len());
    let per_second = count as f64 / during.as_secs_f64();
    if json {
        let seconds = |time: Duration| time.as_secs_f64();
        let line = json!({ "what": what, "per_second": per_second, "p50_s": seconds(half), "p99_s": seconds(most) });
        say::line(&line.to_string());
    } else {
        say::line(&format!(
            "{what}: half take {half:.1?}, 99 % take {most:.1?}; {per_second:.0} per second"
        ));
    }
}
