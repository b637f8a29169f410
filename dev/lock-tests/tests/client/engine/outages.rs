//! How long an acquisition outlasts an outage, and what it does with a grant that arrives late.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use lock_core::{Acquire, LockClient, LockGuard, Result};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use tokio::task::JoinHandle;
use tokio::time::{Instant, advance, sleep};

use super::seconds;

const SILENCE: Fault = Fault::DelayAnswer(Duration::from_hours(1));

/// A key that one client holds, and the client that waits for it through `faults`.
struct Contest {
    holder: LockGuard,
    faults: Faults,
    locks: LockClient,
}

impl Contest {
    async fn new(unavailable_after: Option<Duration>) -> Self {
        let store = MemoryProvider::new();
        let holder = LockClient::new(store.clone()).lock("k").acquire().await.unwrap();
        let faults = Faults::new();
        let mut locks = LockClient::builder(faults.around(store));
        if let Some(limit) = unavailable_after {
            locks = locks.unavailable_after(limit);
        }
        Self { holder, faults, locks: locks.build().unwrap() }
    }

    fn lock(&self, ttl: u64) -> Acquire {
        self.locks.lock("k").ttl(seconds(ttl)).wait_forever()
    }
}

type Waiting = JoinHandle<(Result<LockGuard>, Instant)>;

async fn start(lock: Acquire) -> Waiting {
    let waiting = tokio::spawn(async { (lock.acquire().await, Instant::now()) });
    sleep(seconds(1)).await;
    waiting
}

/// The first failure and the last one can each come one retry delay late, or two seconds.
async fn assert_gives_up(waiting: Waiting, since: Instant, after: u64) {
    let (result, ended) = waiting.await.unwrap();
    assert!(result.unwrap_err().is_unavailable());
    let waited = ended - since;
    assert!((seconds(after)..seconds(after + 4)).contains(&waited), "{waited:?}, not {after} s");
}

#[tokio::test(start_paused = true)]
async fn waiter_outlasts_an_outage_that_the_holder_would_survive() {
    let contest = Contest::new(None).await;
    let waiting = start(contest.lock(30)).await;

    for _ in 0..2 {
        contest.faults.set_down(true);
        sleep(seconds(25)).await;
        contest.faults.set_down(false);
        sleep(seconds(5)).await;
    }
    contest.holder.release().await.unwrap();
    assert!(waiting.await.unwrap().0.unwrap().is_held());
}

/// A request that times out makes its waiter change its owner, and so leave the local queue.
#[tokio::test(start_paused = true)]
async fn waiters_outlast_a_silent_outage_and_newcomers_do_not() {
    for count in [1, 2, 20] {
        let contest = Contest::new(None).await;
        let mut waiters = Vec::new();
        for _ in 0..count {
            waiters.push(tokio::spawn(contest.lock(30).run(async |_| ())));
        }
        sleep(seconds(1)).await;

        contest.faults.always(Verb::TryAcquire, SILENCE);
        sleep(seconds(10)).await;
        let began = Instant::now();
        assert_gives_up(start(contest.lock(30)).await, began, 5).await;
        tokio::time::sleep_until(began + seconds(15)).await;

        contest.faults.clear();
        contest.holder.release().await.unwrap();
        for waiter in waiters {
            waiter.await.unwrap().unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn silent_outage_ends_a_wait_after_its_ttl() {
    let contest = Contest::new(None).await;
    let waiting = start(contest.lock(30)).await;
    contest.faults.always(Verb::TryAcquire, SILENCE);
    // The outage counts from the first timeout.
    assert_gives_up(waiting, Instant::now() + seconds(2), 30).await;
}

/// Only the head of the queue makes attempts, and it may be the most or the least patient.
#[tokio::test(start_paused = true)]
async fn each_waiter_tolerates_an_outage_of_its_own_ttl() {
    for ttls in [[3, 20, 600], [600, 20, 3], [20, 3, 600]] {
        let contest = Contest::new(None).await;
        let mut waiters = Vec::new();
        for ttl in ttls {
            waiters.push((ttl, start(contest.lock(ttl)).await));
        }

        contest.faults.set_down(true);
        let outage = Instant::now();
        for (ttl, waiting) in waiters {
            assert_gives_up(waiting, outage, ttl.clamp(5, 60)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wait_that_begins_during_an_outage_fails_after_five_seconds() {
    let contest = Contest::new(None).await;
    contest.faults.set_down(true);
    let began = Instant::now();
    assert_gives_up(start(contest.lock(30)).await, began, 5).await;

    // The same behind a patient waiter, which it does not disturb.
    contest.faults.set_down(false);
    let patient = start(contest.lock(30)).await;
    contest.faults.set_down(true);
    sleep(seconds(10)).await;
    let began = Instant::now();
    assert_gives_up(start(contest.lock(30)).await, began, 5).await;

    contest.faults.set_down(false);
    contest.holder.release().await.unwrap();
    assert!(patient.await.unwrap().0.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn deadline_and_explicit_limit_decide_when_a_waiter_gives_up() {
    let contest = Contest::new(None).await;
    let began = Instant::now();
    let waiting = start(contest.lock(30).wait_at_most(seconds(12))).await;
    contest.faults.set_down(true);
    assert_gives_up(waiting, began, 12).await;

    for limit in [2, 5, 90] {
        let contest = Contest::new(Some(seconds(limit))).await;
        let waiting = start(contest.lock(30)).await;
        contest.faults.set_down(true);
        assert_gives_up(waiting, Instant::now(), limit).await;
    }
}

/// The runtime is blocked while the response is on its way. A lock counts as lost after 26.7 s.
///
/// Covers G2.
#[tokio::test(start_paused = true)]
async fn grant_that_already_counts_as_lost_is_requested_again() {
    for (block, max_hold, attempts) in [(26, 60, 1), (28, 60, 2), (31, 60, 2), (11, 10, 1)] {
        let faults = Faults::new();
        faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(Duration::from_millis(1)));
        let locks = LockClient::new(faults.around(MemoryProvider::new()));

        let mut acquiring = pin!(locks.lock("k").max_hold(seconds(max_hold)).acquire());
        assert!(acquiring.as_mut().now_or_never().is_none());
        advance(seconds(block)).await;
        let guard = acquiring.await.unwrap();

        assert!(guard.is_held(), "after a block of {block} s");
        assert_eq!(faults.count(Verb::TryAcquire), attempts, "after a block of {block} s");
    }
}

#[tokio::test(start_paused = true)]
async fn release_says_when_a_lease_has_run_out() {
    let store = MemoryProvider::new();
    let locks = LockClient::new(store.clone());
    let run_out = "its TTL ran out while automatic renewal was off";

    let guard = locks.lock("expired").no_renewal().acquire().await.unwrap();
    sleep(seconds(31)).await;
    let error = guard.release().await.unwrap_err();
    assert!(error.is_lost() && error.to_string().contains(run_out), "{error}");

    let guard = locks.lock("taken").no_renewal().acquire().await.unwrap();
    store.take_over(guard.key()).unwrap();
    let error = guard.release().await.unwrap_err();
    assert!(error.is_lost() && !error.to_string().contains(run_out), "{error}");
}
