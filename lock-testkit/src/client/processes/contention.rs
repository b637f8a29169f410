//! Cases in which processes contend for one key while some are killed and others are stopped.

#![allow(clippy::print_stdout, reason = "the cases report what they measure")]

use std::collections::HashSet;
use std::time::{Duration, Instant};

use fastrand::Rng;
use lock_core::{Capability, Lease, LockClient};
use nix::sys::signal::Signal;

use super::group::Group;
use super::{Log, TTL, now, survive};
use crate::client::store::{Store, Verdict, ms, scaled, ttl};

const PROCESSES: usize = 8;

/// A run continues until the key has been granted more often than this.
const MIN_GRANTS: usize = 20;

/// Shows mutual exclusion and the order of fencing tokens across processes (guarantees E1 and F1).
pub(in crate::client) fn killed_and_stopped_processes_never_share_a_key(store: &Store) -> Verdict {
    contend(store, "holder", &[])
}

/// The same for the leaders of an election (guarantee L1).
#[cfg(feature = "recipes")]
pub(in crate::client) fn killed_and_stopped_processes_never_lead_together(
    store: &Store,
) -> Verdict {
    contend(store, "leader", crate::client::recipes::leaders::NEEDS)
}

/// The child's part: holds the key for a moment, again and again.
pub(super) async fn hold(locks: &LockClient, log: &Log) {
    loop {
        match locks.lock("key").ttl(ttl(locks, TTL)).wait_forever().acquire().await {
            Ok(guard) => {
                rely_on(&guard, log, fastrand::u8(1..30)).await;
                let _ = guard.release().await; // lost if this process was stopped
            }
            Err(error) => survive(&error).await,
        }
    }
}

/// The child's part: leads for a moment, again and again.
#[cfg(feature = "recipes")]
pub(super) async fn lead(locks: &LockClient, log: &Log) {
    let election = lock_recipes::Election::new(locks, "key").ttl(ttl(locks, TTL));
    let candidate = election.candidate("a").unwrap();
    loop {
        let work = async |term: lock_recipes::Term| rely_on(&term, log, fastrand::u8(1..50)).await;
        candidate.run(work).await.unwrap();
    }
}

/// Logs, about once per millisecond, that the lease is valid: the time, an identifier of the grant,
/// and its fencing token or zero.
async fn rely_on(lease: &Lease, log: &Log, times: u8) {
    let grant = now();
    let token = lease.fencing_token().map_or(0, u64::from);
    for _ in 0..times {
        // Read the clock first: a lease that is valid now was also valid a moment ago.
        let time = now();
        if !lease.is_held() {
            return;
        }
        log.write(&[time, grant, token]);
        tokio::time::sleep(ms(1)).await;
    }
}

fn contend(store: &Store, role: &str, needs: &[Capability]) -> Verdict {
    let mut group = Group::new(store, needs)?;
    // Each process, and when to resume it if it is stopped.
    let mut processes: Vec<_> = (0..PROCESSES).map(|_| (group.spawn(role), None)).collect();
    let end = Instant::now() + Duration::from_secs(scaled(12).into());
    let mut rng = Rng::with_seed(7);
    let mut killed = 0;
    let mut stopped = 0;

    for round in 1_u32.. {
        let logged = group.logged_bytes();
        std::thread::sleep(ms(rng.u64(100..600)));
        group.supervise(processes.iter_mut().map(|(process, _)| process));

        // Checking the logs is costly, but an occasional early check lets a broken store fail fast.
        let may_end = Instant::now() > end && killed > 0 && stopped > 0;
        if may_end || round.is_power_of_two() {
            let grants = check_logs(&group);
            if may_end && grants > MIN_GRANTS {
                break;
            }
        }

        for (process, resume) in &mut processes {
            if resume.take_if(|at| Instant::now() > *at).is_some() {
                process.signal(Signal::SIGCONT);
            }
        }

        // A dead holder or waiter can block the key for a TTL. Piling further faults on top would
        // keep it idle for most of the run.
        if group.logged_bytes() == logged {
            continue;
        }

        // Either kill a process by replacing it, or stop it for a while.
        let (victim, resume) = &mut processes[rng.usize(0..PROCESSES)];
        if rng.bool() {
            *victim = group.spawn(role);
            *resume = None;
            killed += 1;
        } else if resume.is_none() {
            victim.signal(Signal::SIGSTOP);
            // Long enough for its lease to expire.
            *resume = Some(Instant::now() + group.ttl + ms(1_000));
            stopped += 1;
        }
    }

    drop(processes);
    println!("{} grants, {killed} processes killed, {stopped} stopped", check_logs(&group));
    Ok(())
}

/// Asserts that no two grants were valid at once and that tokens increase. Returns the number of
/// grants.
fn check_logs(group: &Group<'_>) -> usize {
    let mut seen = Vec::new();
    for (process, log) in group.logs().enumerate() {
        seen.extend(log.into_iter().map(|[time, grant, token]| (time, (process, grant), token)));
    }

    // Once neighbouring entries of a grant are merged, it appears twice only if another grant was
    // valid in between.
    seen.sort_unstable();
    seen.dedup_by_key(|(_, grant, _)| *grant);
    let mut grants = HashSet::new();
    for (_, grant, _) in &seen {
        assert!(grants.insert(grant), "two processes held the key at once");
    }

    for pair in seen.windows(2) {
        let (_, _, earlier) = pair[0];
        let (_, _, later) = pair[1];
        assert!(
            earlier < later || (earlier, later) == (0, 0),
            "the fencing token went from {earlier} to {later}"
        );
    }
    grants.len()
}
