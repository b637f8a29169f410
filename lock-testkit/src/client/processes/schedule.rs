//! A case in which processes with skewed clocks share a scheduled job while some are killed.

#![allow(clippy::print_stdout, reason = "the case reports what it measures")]

use std::collections::{HashMap, HashSet};
use std::mem::DropGuard;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use fastrand::Rng;
use lock_core::Capability::SharedLocks;
use lock_core::{Error, Lease, LockClient};
use lock_recipes::{Job, Occurrence, Run, Skipped};
use nix::sys::signal::Signal;

use super::group::{Group, Process};
use super::{Log, TTL, nanos, now, survive};
use crate::client::recipes::remember;
use crate::client::store::{Store, Verdict, ms, ttl};

/// The nanoseconds between two occurrences.
const PERIOD: u64 = 100_000_000;

/// How far the clock of each process is ahead, in periods.
const SKEWS: [u64; 5] = [0, 4, 10, 13, 20];

/// A process is killed after this many occurrences. Each kill can block the job for a TTL, so
/// killing by the clock could stop all progress.
const KILL_EVERY: u64 = 15;

// A line of the log is `[event, occurrence, time, until]`, with these events:

/// The work begins. Its lease is valid until `until`.
const BEGAN: u64 = 0;
/// The work has reached its end.
const COMPLETED: u64 = 1;
/// The work was dropped, whether complete or not.
const STOPPED: u64 = 2;
/// The job reported this run as done, and remembers it until `until`.
const DONE: u64 = 3;
/// The job reported that the occurrence was already done.
const SKIPPED: u64 = 4;

/// Runs never overlap, none follows a successful one, and none is missed (guarantees J1, J2 and
/// J3).
pub(in crate::client) fn processes_with_skewed_clocks_run_each_occurrence_once(
    store: &Store,
) -> Verdict {
    let mut group = Group::new(store, &[SharedLocks])?;
    let count = u64::from(store.scaled(120));
    let start = now();
    let role =
        |replica: usize, first: u64| format!("replica {start} {} {first} {count}", SKEWS[replica]);
    let mut replicas: Vec<_> =
        (0..SKEWS.len()).map(|replica| group.spawn(&role(replica, 0))).collect();

    let mut next = [0; SKEWS.len()];
    let mut rng = Rng::with_seed(7);
    let mut killed = 0;
    while next.iter().any(|next| *next < count) {
        std::thread::sleep(ms(rng.u64(50..150)));
        group.supervise(&mut replicas);

        let logs: Vec<_> = replicas.iter().map(Process::log).collect();
        for (next, log) in next.iter_mut().zip(&logs) {
            *next = next_occurrence(log).unwrap_or(*next);
        }

        // Kill a replica at regular intervals, in the middle of a run if possible.
        if next.iter().any(|next| *next >= (killed + 1) * KILL_EVERY) {
            let working = logs.iter().position(|log| matches!(log.last(), Some([BEGAN, ..])));
            let victim = working.unwrap_or_else(|| rng.usize(0..SKEWS.len()));
            replicas[victim].signal(Signal::SIGKILL);
            replicas[victim] = group.spawn(&role(victim, next[victim]));
            killed += 1;
        }
    }
    drop(replicas);

    let runs = runs(&group);
    check_safety(&runs);
    let complete: HashSet<_> =
        runs.iter().filter(|run| run.is_complete).map(|run| run.occurrence).collect();
    let missed: Vec<_> = (0..count).filter(|one| !complete.contains(one)).collect();
    assert!(missed.is_empty(), "occurrences were skipped as done but never ran: {missed:?}");

    let interrupted = runs.iter().filter(|run| !run.is_complete).count();
    println!("{} runs, {interrupted} interrupted, {killed} processes killed", runs.len());
    Ok(())
}

fn next_occurrence(log: &[[u64; 4]]) -> Option<u64> {
    let settled = log.iter().rfind(|[event, ..]| [DONE, SKIPPED].contains(event));
    settled.map(|[_, occurrence, _, _]| occurrence + 1)
}

/// The child's part: runs each occurrence once it is due by a skewed clock.
pub(super) async fn replica(
    locks: &LockClient,
    log: &Log,
    start: u64,
    skew: u64,
    mut occurrences: Range<u64>,
) {
    let remember = remember(locks);
    let job = Job::builder(locks, "job").ttl(ttl(locks, TTL)).remember(remember).build().unwrap();

    while !occurrences.is_empty() {
        let occurrence = occurrences.start;
        while (now() - start) / PERIOD + skew < occurrence {
            tokio::time::sleep(ms(fastrand::u64(20..60))).await;
        }

        let work = async |lease: Lease| {
            let began = locks.clock().now();
            let until = lease.held_until();
            log.write(&[BEGAN, occurrence, nanos(began), until.map_or(0, nanos)]);
            let _working = DropGuard::new((), |()| log.write(&[STOPPED, occurrence, now(), 0]));
            tokio::time::sleep(ms(fastrand::u64(20..60))).await;
            log.write(&[COMPLETED, occurrence, now(), 0]);
            Ok::<_, Error>(began)
        };

        let due = Occurrence::at(SystemTime::UNIX_EPOCH + Duration::from_secs(60 * occurrence));
        let (event, until) = match job.run(due, work).await {
            Ok(Run::Done(began)) => (DONE, nanos(began.after(remember))),
            Ok(Run::Skipped(Skipped::DoneAlready)) => (SKIPPED, 0),
            Ok(Run::Skipped(why)) => panic!("occurrence {occurrence} was skipped: {why:?}"),
            Err(error) => {
                survive(&error).await;
                continue;
            }
        };

        log.write(&[event, occurrence, now(), until]);
        occurrences.start += 1;
    }
}

#[derive(Debug, Default)]
struct LoggedRun {
    occurrence: u64,
    began: u64,
    /// When the work stopped or its lease could have expired, whichever came first.
    exclusive_until: u64,
    is_complete: bool,
    /// Zero unless the job reported the run as done.
    remembered_until: u64,
}

/// Returns the runs of all processes in the order in which they began.
fn runs(group: &Group<'_>) -> Vec<LoggedRun> {
    let mut runs: Vec<LoggedRun> = Vec::new();
    for [event, occurrence, time, until] in group.logs().flatten() {
        match (event, runs.last_mut()) {
            (BEGAN, _) => {
                let began = time;
                let exclusive_until = until;
                runs.push(LoggedRun { occurrence, began, exclusive_until, ..LoggedRun::default() });
            }
            (COMPLETED, Some(run)) => run.is_complete = true,
            (STOPPED, Some(run)) => run.exclusive_until = run.exclusive_until.min(time),
            (DONE, Some(run)) => run.remembered_until = until,
            _ => {}
        }
    }

    runs.sort_by_key(|run| run.began);
    runs
}

fn check_safety(runs: &[LoggedRun]) {
    // A process that was stalled past its lease before the work began proves nothing.
    let valid: Vec<_> = runs.iter().filter(|run| run.began < run.exclusive_until).collect();
    for pair in valid.windows(2) {
        assert!(pair[0].exclusive_until <= pair[1].began, "two runs overlap: {pair:?}");
    }
    let mut remembered = HashMap::new();
    for run in valid {
        let until = remembered.insert(run.occurrence, run.remembered_until).unwrap_or(0);
        assert!(until <= run.began, "an occurrence that was done ran again: {run:?}");
    }
}
