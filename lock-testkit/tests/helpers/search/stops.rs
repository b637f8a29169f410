//! Crashes and pauses.

use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use leasehold::LockClient;
use leasehold::recipes::Once;
use leasehold::testkit::search::{Incident, Search, Trouble, Trouble::*, Verb::*};
use tokio::time::{Instant, sleep};

use super::SECOND;

pub(super) const MILLI: Duration = Duration::from_millis(1);

/// What has happened in a run, and how many milliseconds after its first entry.
#[derive(Clone, Default)]
pub(super) struct Log {
    start: Arc<OnceLock<Instant>>,
    entries: Arc<Mutex<Vec<(&'static str, u128)>>>,
}

impl Log {
    pub(super) fn add(&self, event: &'static str) {
        let ms = self.start.get_or_init(Instant::now).elapsed().as_millis();
        self.entries.lock().unwrap().push((event, ms));
    }

    fn entries(&self) -> Vec<(&'static str, u128)> {
        self.entries.lock().unwrap().clone()
    }
}

pub(super) fn at(at_ms: u64, trouble: Trouble) -> Incident {
    Incident { at_ms, trouble }
}

/// Runs one replica, and returns its log.
pub(super) fn log_of(
    incidents: &[Incident],
    service: impl AsyncFn(LockClient, &Log),
) -> Vec<(&'static str, u128)> {
    let log = Log::default();
    Search::<1>::new().simulate_each(incidents, async |_, locks| {
        log.add("start");
        service(locks, &log).await;
    });
    log.entries()
}

/// Replica 0 holds a lock for 100 seconds, once. Returns the second in which replica 1 gets it.
fn takeover_second(incidents: &[Incident]) -> u64 {
    let has_started = OnceLock::new();
    let [_, second] = Search::new().simulate_each(incidents, async |replica, locks| {
        let start = Instant::now();
        if replica == 1 {
            let _guard = locks.lock("k").wait_forever().acquire().await.unwrap();
        } else if has_started.set(()).is_ok() {
            let _guard = locks.lock("k").acquire().await.unwrap();
            sleep(100 * SECOND).await;
        }
        start.elapsed().as_secs()
    });
    second
}

#[test]
fn crashed_replica_neither_releases_nor_renews_even_after_its_restart() {
    assert_eq!(takeover_second(&[]), 100);
    assert_eq!(takeover_second(&[at(1_000, Crash { replica: 0, ms: 1 })]), 30);
}

#[test]
fn late_request_of_a_crashed_replica_never_arrives() {
    let late = at(0, LateRequest { replica: 0, verb: Renew, ms: 10_000 });
    assert_eq!(takeover_second(&[late, at(11_000, Crash { replica: 0, ms: 1 })]), 30);
}

#[test]
fn pause_costs_the_lock_only_if_it_outlasts_the_lease() {
    assert_eq!(takeover_second(&[at(1_000, Pause { replica: 0, ms: 15_000 })]), 100);
    assert_eq!(takeover_second(&[at(1_000, Pause { replica: 0, ms: 50_000 })]), 30);
}

#[test]
fn end_of_an_outage_does_not_end_a_pause() {
    let outage = at(0, Outage { replica: 0, ms: 2_000 });
    assert_eq!(takeover_second(&[outage, at(1_000, Pause { replica: 0, ms: 50_000 })]), 30);
}

#[test]
fn replica_continues_when_the_last_of_its_stops_has_ended() {
    let log = |incidents: &[Incident]| {
        log_of(incidents, async |locks, log| {
            sleep(10 * MILLI).await;
            locks.lock("k").try_acquire().await.unwrap().release().await.unwrap();
            log.add("end");
        })
    };
    let crash = at(5, Crash { replica: 0, ms: 20 });
    let pause = at(2, Pause { replica: 0, ms: 40 });

    assert_eq!(log(&[crash]), [("start", 0), ("start", 25), ("end", 35)]);
    assert_eq!(log(&[pause]), [("start", 0), ("end", 42)]);
    assert_eq!(log(&[pause, at(3, Pause { replica: 0, ms: 1 })]), [("start", 0), ("end", 42)]);
    assert_eq!(log(&[pause, crash]), [("start", 0), ("start", 42), ("end", 52)]);
}

#[test]
fn replica_that_has_returned_is_not_restarted() {
    let log = Log::default();
    Search::<2>::new().simulate_each(&[at(5, Crash { replica: 0, ms: 1 })], async |replica, _| {
        if replica == 0 { log.add("start") } else { sleep(SECOND).await }
    });
    assert_eq!(log.entries(), [("start", 0)]);
}

/// Reads and writes under a lock, for two milliseconds each.
async fn read_and_write(locks: LockClient, log: &Log) {
    let work = async |_lease| {
        for step in ["read", "write"] {
            sleep(2 * MILLI).await;
            log.add(step);
        }
    };
    let result = locks.lock("k").run(work).await;
    log.add(if result.is_ok() { "ok" } else { "lost" });
}

#[test]
fn holder_is_paused_after_its_steps_or_else_before_its_release() {
    let log = |steps| log_of(&[at(0, HolderPause { key: "k", steps, ms: 40_000 })], read_and_write);
    assert_eq!(log(0), [("start", 0), ("read", 40_002), ("lost", 40_002)]);
    assert_eq!(log(1), [("start", 0), ("read", 2), ("write", 40_004), ("lost", 40_004)]);
    assert_eq!(log(9)[..3], [("start", 0), ("read", 2), ("write", 4)]);
    assert_eq!(log(9)[3].1, 40_004);
}

#[test]
fn holder_that_crashes_before_its_release_does_nothing_more() {
    let log = log_of(&[at(0, HolderCrash { key: "k", steps: 9, ms: 40_000 })], read_and_write);
    assert_eq!(log[..4], [("start", 0), ("read", 2), ("write", 4), ("start", 40_004)]);
    assert_eq!(log[4..], [("read", 40_006), ("write", 40_008), ("ok", 40_008)]);
}

#[test]
fn steps_of_other_replicas_do_not_count() {
    let log = Log::default();
    let incidents = [at(0, HolderPause { key: "k", steps: 1, ms: 100 })];
    Search::<2>::new().simulate_each(&incidents, async |replica, locks| match replica {
        0 => read_and_write(locks, &log).await,
        _ => sleep(MILLI).await,
    });
    assert_eq!(log.entries(), [("read", 0), ("write", 102), ("ok", 102)]);
}

#[test]
fn holders_that_are_too_early_of_another_key_or_without_work_are_passed_over() {
    let incidents = [at(5, HolderPause { key: "k", steps: 0, ms: 100 })];
    let log = log_of(&incidents, async |locks, log| {
        locks.lock("k").run(|_| sleep(10 * MILLI)).await.unwrap();
        locks.lock("other").run(|_| sleep(10 * MILLI)).await.unwrap();
        locks.lock("k").run(async |_| ()).await.unwrap();
        sleep(10 * MILLI).await;
        log.add("acquire");
        locks.lock("k").run(|_| sleep(10 * MILLI)).await.unwrap();
        log.add("end");
    });
    assert_eq!(log, [("start", 0), ("acquire", 30), ("end", 140)]);
}

/// Charges for ten milliseconds, in the task that `Responses` spawns.
async fn pay(locks: LockClient, log: &Log) {
    let once = Once::new(&locks, "payment", 3_600 * SECOND).unwrap();
    let log = log.clone();
    let charge = async move |_lease| {
        sleep(10 * MILLI).await;
        log.add("charge");
        io::Result::Ok(Vec::new())
    };
    let payments = once.with_responses().await.unwrap();
    let _reply = payments.request("a").scope(7).run(charge).await.unwrap();
}

#[test]
fn work_of_responses_stops_with_its_replica() {
    let paused = log_of(&[at(5, Pause { replica: 0, ms: 100 })], pay);
    assert_eq!(paused, [("start", 0), ("charge", 105)]);
    let crashed = log_of(&[at(5, Crash { replica: 0, ms: 40_000 })], pay);
    assert_eq!(crashed, [("start", 0), ("start", 40_005), ("charge", 40_015)]);
}

#[test]
fn holder_crashes_between_its_work_and_its_marker() {
    let log = log_of(&[at(0, HolderCrash { key: "payment", steps: 9, ms: 40_000 })], pay);
    assert_eq!(log, [("start", 0), ("charge", 10), ("start", 40_010), ("charge", 40_020)]);
}

#[test]
fn simulate_only_cuts_the_replica_off() {
    for trouble in [Crash { replica: 0, ms: 3_000 }, Pause { replica: 0, ms: 3_000 }] {
        let reached =
            Search::new().simulate(&[at(1_000, trouble)], async |[a, b]: [LockClient; 2]| {
                let reaches = async |locks: &LockClient| locks.inspect("k").await.is_ok();
                sleep(2 * SECOND).await;
                let during = [reaches(&a).await, reaches(&b).await];
                sleep(3 * SECOND).await;
                (during, reaches(&a).await)
            });
        assert_eq!(reached, ([false, true], true), "{trouble:?}");
    }
}
