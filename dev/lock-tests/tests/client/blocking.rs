//! Work that blocks its thread.

use std::assert_matches;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use lock_core::backend::{Claim, ProviderInfo};
use lock_core::loss::Loss;
use lock_core::{Lease, Lock, LockClient, LockProvider};
use lock_memory::{Fault, Faults, Faulty, ManualClock, MemoryProvider, Verb};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(30);
const TICK: Duration = Duration::from_millis(10);

fn client() -> (Faults, LockClient) {
    let faults = Faults::new();
    (faults.clone(), LockClient::new(faults.around(MemoryProvider::new())))
}

/// Blocks the thread until two more renewals were sent, and returns whether that happened.
fn block_until_renewed(faults: &Faults) -> bool {
    let began = Instant::now();
    let before = faults.count(Verb::Renew);
    while faults.count(Verb::Renew) < before + 2 && began.elapsed() < TIMEOUT / 3 {
        std::thread::sleep(TICK);
    }
    faults.count(Verb::Renew) >= before + 2
}

/// A worker that blocks right after spawning the timer holds it in its LIFO slot. One that blocks
/// after a sleep was driving the runtime's timers.
///
/// Covers G3.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn renewals_continue_while_one_worker_is_blocked() {
    for sleeps_first in [false, true] {
        let (faults, locks) = client();
        let work = locks.lock("k").renew_every(20 * TICK).run(async move |_| {
            if sleeps_first {
                sleep(5 * TICK).await;
            }
            block_until_renewed(&faults)
        });
        assert!(tokio::spawn(work).await.unwrap().unwrap(), "sleeps first: {sleeps_first}");
    }
}

/// A provider that allows only one request in flight.
#[derive(Debug)]
struct OneAtATime(Faulty<MemoryProvider>, ProviderInfo);

impl LockProvider for OneAtATime {
    fn info(&self) -> &ProviderInfo {
        &self.1
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }
}

/// Freeing the acquisition's slot wakes the queued renewal on the worker that is about to block.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn renewal_that_waited_for_the_blocking_task_continues() {
    let faults = Faults::new();
    let store = faults.around(MemoryProvider::new());
    let info = store.info().clone().with_max_requests(1);
    let locks = LockClient::new(OneAtATime(store, info));
    let _renewed = locks.lock("renewed").renew_every(TICK).acquire().await.unwrap();
    faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(20 * TICK));
    let work = locks.lock("k").no_renewal().run(async move |_| block_until_renewed(&faults));
    assert!(tokio::spawn(work).await.unwrap().unwrap());
}

#[tokio::test]
async fn run_blocking_renews_even_on_a_single_threaded_runtime() {
    let (faults, locks) = client();
    let work =
        locks.lock("k").renew_every(TICK).run_blocking(move |_| block_until_renewed(&faults));
    assert!(work.await.unwrap());
    assert!(locks.inspect("k").await.unwrap().is_free());
}

/// Covers G5.
#[tokio::test]
async fn lock_outlives_blocking_work_whose_future_is_dropped() {
    let (_, locks) = client();
    let (started, has_started) = oneshot::channel();
    let (finish, may_finish) = mpsc::channel::<()>();
    let work = locks.lock("k").run_blocking(move |_| {
        started.send(()).unwrap();
        may_finish.recv_timeout(TIMEOUT).unwrap();
    });
    tokio::select! {
        _ = work => panic!("the work has not been told to finish"),
        _ = has_started => {}
    }
    locks.drain().await;
    assert!(locks.lock("k").try_acquire().await.unwrap_err().is_contended());
    finish.send(()).unwrap();
    locks.lock("k").wait_at_most(TIMEOUT / 3).acquire().await.unwrap().forget();
}

#[tokio::test]
async fn run_blocking_reports_a_loss_and_releases_after_a_panic() {
    let store = MemoryProvider::new();
    let locks = LockClient::new(store.clone());
    let lose = move |lease: Lease| store.expire_now(lease.key());
    assert!(locks.lock("lost").run_blocking(lose).await.unwrap_err().is_lost());

    let panics = tokio::spawn(locks.lock("k").run_blocking(|_| panic!("injected")));
    assert!(panics.await.unwrap_err().is_panic());
    timeout(TIMEOUT, locks.drain()).await.unwrap();
    assert!(locks.inspect("k").await.unwrap().is_free());
}

/// Covers G2.
#[tokio::test]
async fn loss_says_when_the_renewal_was_never_polled() {
    let clock = ManualClock::new();
    let locks = LockClient::new(MemoryProvider::builder().clock(clock.clone()).build());
    let block = async |_| clock.jump(LockClient::DEFAULT_TTL);

    let error = locks.lock("blocked").run(block).await.unwrap_err();
    assert!(error.is_lost() && error.to_string().contains("never polled"), "{error}");
    let error = locks.lock("unrenewed").no_renewal().run(block).await.unwrap_err();
    assert!(error.is_lost() && !error.to_string().contains("never polled"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn failing_store_is_not_blamed_on_a_blocked_runtime() {
    let (faults, locks) = client();
    let guard = locks.lock("k").acquire().await.unwrap();
    faults.always(Verb::Renew, Fault::unavailable());
    assert_matches!(guard.lost().await, Some(Loss::Expired { stalled: false, .. }));
}
