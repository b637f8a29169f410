//! Batched renewal of many locks from a single timer.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::backend::{Claim, MAX_BATCH, Prefixed};
use lock_core::clock::{Clock, Moment, Sleep, TokioClock};
use lock_core::loss::Loss;
use lock_core::{ErrorKind, LockClient, LockGuard};
use lock_memory::{Fault, Verb};
use lock_testkit::internals::batching::{Batching, TTL, Trouble, hold, release};
use tokio::runtime::{Builder, Handle};
use tokio::time::{Instant, sleep, timeout};

use crate::TIMER_IDLES;

const SECOND: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(10);

async fn holding(count: usize) -> (Arc<Batching>, LockClient, Vec<LockGuard>) {
    let store = Batching::new();
    let locks = LockClient::new(Arc::clone(&store));
    let guards = hold(&locks, "k", count, TTL).await;
    (store, locks, guards)
}

/// Waits for the first batch, then removes and returns the guard of one lock in it.
async fn in_first_batch(store: &Batching, guards: &mut Vec<LockGuard>) -> LockGuard {
    let began = Instant::now();
    while store.batches().is_empty() {
        assert!(began.elapsed() < TTL, "no batch was sent");
        sleep(TICK).await;
    }
    let key = store.batches()[0][1].key().clone();
    guards.swap_remove(guards.iter().position(|guard| *guard.key() == key).unwrap())
}

fn tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

/// Covers T3, G5.
#[tokio::test(start_paused = true)]
async fn ten_thousand_locks_need_one_task_and_twenty_requests_per_second() {
    let (store, _, guards) = holding(10_000).await;
    assert_eq!(tasks(), 1);
    sleep(60 * SECOND).await;
    let requests = store.batches().len() + store.singles();
    assert!(requests <= 60 * 20, "{requests} requests");
    assert_eq!(store.batches().iter().map(Vec::len).max(), Some(MAX_BATCH));
    release(guards).await;
    sleep(TIMER_IDLES + TICK).await;
    assert_eq!(tasks(), 0);
}

/// The renewal interval is ten seconds, with 10% jitter.
///
/// Covers T3.
#[tokio::test(start_paused = true)]
async fn batched_renewal_is_never_late_and_at_most_a_tenth_early() {
    let (store, _, guards) = holding(200).await;
    let mut last = vec![(true, None); guards.len()];
    for _ in 0..6_000 {
        sleep(TICK).await;
        for (guard, (was_fresh, renewed)) in guards.iter().zip(&mut last) {
            let is_fresh = guard.check(TTL - SECOND).is_ok();
            if !std::mem::replace(was_fresh, is_fresh)
                && is_fresh
                && let Some(before) = renewed.replace(Instant::now())
            {
                let interval = before.elapsed().as_millis();
                assert!((8_090..=11_010).contains(&interval), "{interval} ms");
            }
        }
    }
    assert!(store.batches().concat().len() > 1_000);
}

/// Covers T3, G2.
#[tokio::test(start_paused = true)]
async fn lost_lock_is_reported_when_the_rest_of_its_batch_succeeds() {
    for trouble in [None, Some(Trouble::AnswersAreReversed), Some(Trouble::AnAnswerIsMissing)] {
        let (store, _, mut guards) = holding(500).await;
        store.set(trouble);
        let expired = guards.split_off(450);
        expired.iter().for_each(|guard| store.store.expire_now(guard.key()));
        sleep(11 * SECOND + TICK).await;
        for guard in expired {
            let loss = timeout(Duration::ZERO, guard.lost()).await;
            assert_matches!(loss, Ok(Some(Loss::NotYours)), "{trouble:?}: {loss:?}");
        }
        sleep(TTL).await;
        release(guards).await;
    }
}

/// Covers T3, G3, B-W4.
#[tokio::test(start_paused = true)]
async fn no_lock_is_lost_if_only_batches_fail() {
    use Trouble::{Fails, GroupPanics, Hangs, Panics};
    for trouble in
        [Fails(ErrorKind::Denied), Fails(ErrorKind::Unavailable), Hangs, Panics, GroupPanics]
    {
        for ttl in [TTL, 3 * SECOND] {
            println!("{trouble:?}, {ttl:?}");
            let store = Batching::new();
            let guards = hold(&LockClient::new(Arc::clone(&store)), "k", 200, ttl).await;
            store.set(trouble);
            sleep(2 * ttl).await;
            store.set(None);
            sleep(ttl).await;
            let singles = store.singles();
            sleep(ttl).await;
            assert!(store.singles() - singles < 50, "batching should resume");
            release(guards).await;
        }
    }
}

/// Covers T3, G3.
#[tokio::test(start_paused = true)]
async fn outage_does_not_cause_a_flood_of_single_renewals() {
    let (store, _, guards) = holding(5_000).await;
    store.set(Trouble::Fails(ErrorKind::Unavailable));
    store.faults.always(Verb::Renew, Fault::unavailable());
    sleep(20 * SECOND).await;
    for guard in &guards {
        assert_matches!(timeout(Duration::ZERO, guard.lease().at_risk()).await, Ok(Some(_)));
    }
    store.set(None);
    store.faults.clear();
    sleep(TTL).await;
    assert!(store.singles() <= store.batches().len(), "{} single requests", store.singles());
    release(guards).await;
}

/// Covers T3, G2.
#[tokio::test(start_paused = true)]
async fn unwatched_locks_expire_when_the_store_hangs() {
    let (store, locks, _guards) = holding(200).await;
    store.set(Trouble::Hangs);
    store.faults.always(Verb::Renew, Fault::DelayAnswer(TTL));
    sleep(26 * SECOND).await;
    assert_eq!(locks.counts().held, 200);
    sleep(SECOND).await;
    assert_eq!(locks.counts().held, 0);
    sleep(TIMER_IDLES).await;
    assert_eq!(tasks(), 0);
}

/// Covers T3, G1.
#[tokio::test(start_paused = true)]
async fn validity_is_measured_from_before_the_batch_is_sent() {
    let (store, _, mut guards) = holding(200).await;
    store.set(Trouble::Takes(SECOND));
    let guard = in_first_batch(&store, &mut guards).await;
    sleep(SECOND + TICK).await;
    assert!(guard.check(28 * SECOND).is_ok() && guard.check(29 * SECOND).is_err(), "{guard:?}");
}

/// Covers T3, G4, R-44.
#[tokio::test(start_paused = true)]
async fn release_waits_for_the_in_flight_batch() {
    let (store, _, mut guards) = holding(200).await;
    store.set(Trouble::Takes(SECOND));
    let guard = in_first_batch(&store, &mut guards).await;
    let key = guard.key().clone();
    let releasing = tokio::spawn(guard.release());
    sleep(SECOND / 2).await;
    assert_eq!(store.faults.count(Verb::Release), 0);
    releasing.await.unwrap().unwrap();
    sleep(TTL).await;
    assert_eq!(store.batches().concat().iter().filter(|claim| *claim.key() == key).count(), 1);
}

/// Covers T3, T2.
#[tokio::test(start_paused = true)]
async fn batches_follow_a_new_ttl() {
    let (store, _, guards) = holding(200).await;
    for guard in &guards {
        guard.renew_to(SECOND).await.unwrap();
    }
    sleep(5 * SECOND).await;
    let longest = store.batches().concat().iter().map(Claim::ttl).max().unwrap();
    assert_eq!(longest.as_duration(), SECOND);
    release(guards).await;
}

/// Covers T3.
#[tokio::test(start_paused = true)]
async fn batch_contains_one_group_and_similar_timeouts() {
    let store = Batching::new();
    let locks = LockClient::new(Prefixed::new(Arc::clone(&store), "").unwrap());
    let mut guards = hold(&locks, "a", 200, TTL).await;
    guards.extend(hold(&locks, "b", 200, TTL).await);
    guards.extend(hold(&locks, "a-short", 20, SECOND).await);
    sleep(TTL).await;
    let class = |claim: &Claim| (claim.key().as_str().as_bytes()[0], claim.ttl());
    assert!(store.batches().len() > 20);
    for batch in store.batches() {
        assert!(batch.iter().all(|claim| class(claim) == class(&batch[0])), "{batch:?}");
    }
    release(guards).await;
}

/// Covers R-22, G5.
#[test]
fn each_runtime_renews_its_own_locks() {
    let runtime =
        || Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let ended = runtime();
    let idle = runtime();
    let working = runtime();
    let (store, locks, ended_guards) = ended.block_on(holding(3));
    let idle_guards = idle.block_on(hold(&locks, "i", 3, TTL));
    let guards = working.block_on(hold(&locks, "w", 3, TTL));
    drop(ended);
    working.block_on(async {
        sleep(3 * TTL).await;
        release(guards).await;
    });
    drop((idle, working, ended_guards, idle_guards, locks));
    assert_eq!(Arc::strong_count(&store), 1, "the renewal queue keeps the client alive");
}

/// Covers T3, G3.
#[tokio::test(start_paused = true)]
async fn failed_batch_does_not_count_towards_max_renewal_failures() {
    let (store, locks, mut guards) = holding(0).await;
    store.set(Trouble::Fails(ErrorKind::Unavailable));
    for number in 0..100 {
        let max = (1 + number % 2).try_into().unwrap();
        let lock = locks.lock(format!("k{number}")).max_renewal_failures(max);
        guards.push(lock.acquire().await.unwrap());
    }
    sleep(TTL).await;
    release(guards).await;
}

/// Covers T3, G4.
#[tokio::test(start_paused = true)]
async fn releases_waiting_for_a_batch_do_not_delay_other_requests() {
    let (store, locks, mut guards) = holding(5_000).await;
    store.set(Trouble::Hangs);
    let _keeps_the_batch = in_first_batch(&store, &mut guards).await;
    let batch = store.batches().remove(0);
    assert!(batch.len() > 10, "too few releases to saturate the request limiter");
    guards.retain(|guard| batch.iter().all(|claim| claim.key() != guard.key()));
    sleep(TICK).await;
    timeout(TICK, locks.lock("other").acquire()).await.unwrap().unwrap().forget();
}

/// A clock that behaves like Linux's across a suspend: `now` includes the suspended time, but
/// sleeps do not.
#[derive(Debug, Default)]
struct Suspended(TokioClock, Mutex<Duration>);

impl Clock for Suspended {
    fn now(&self) -> Moment {
        self.0.now().after(*self.1.lock().unwrap())
    }

    fn sleep_until(&self, moment: Moment) -> Sleep {
        self.0.sleep(moment.since(self.now()))
    }
}

///
#[tokio::test(start_paused = true)]
async fn lock_acquired_after_a_suspend_is_renewed() {
    let clock = Arc::new(Suspended::default());
    let locks = LockClient::builder(Batching::new()).clock(Arc::clone(&clock)).build().unwrap();
    let _before = hold(&locks, "long", 1, 3_600 * SECOND).await;
    sleep(TICK).await;
    *clock.1.lock().unwrap() = 1_800 * SECOND;
    let after = hold(&locks, "short", 1, TTL).await;
    sleep(2 * TTL).await;
    release(after).await;
}
