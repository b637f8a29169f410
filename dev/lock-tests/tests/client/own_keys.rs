//! How a client tracks its own locks and recovers from closed connections.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Claim, Effect, ProviderInfo};
use lock_core::{Error, ErrorKind, Lock, LockClient, LockProvider};
use lock_memory::{Fault, Faults, Faulty, MemoryProvider, Verb};
use tokio::task::JoinSet;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Covers G5.
#[tokio::test]
async fn dropped_guard_does_not_contend_with_its_own_client() {
    let locks = LockClient::new(MemoryProvider::new());
    for _ in 0..100 {
        drop(locks.lock("k").acquire().await.unwrap());
        drop(locks.lock("k").try_acquire().await.unwrap());
    }
}

/// This happens when tests share a client but each has a separate runtime.
///
/// Covers G5, R-22.
#[test]
fn guard_dropped_at_runtime_shutdown_is_released_by_the_next_runtime() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let locks = LockClient::new(MemoryProvider::new());
    for _ in 0..5 {
        // The runtime shuts down before the release starts.
        runtime().block_on(async { drop(locks.lock("k").try_acquire().await.unwrap()) });
    }
}

/// A dropped guard's release is still in flight when the same client requests the key.
///
/// Covers G5.
#[tokio::test(start_paused = true)]
async fn attempt_waits_for_the_same_clients_release() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    faults.next(Verb::Release, 1, Fault::Late(seconds(1)));
    drop(locks.lock("k").acquire().await.unwrap());
    drop(locks.lock("k").try_acquire().await.unwrap());
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn an_attempt_does_not_wait_long_for_a_release_that_fails() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    drop(locks.lock("k").acquire().await.unwrap());
    let guard = locks.lock("k").acquire().await.unwrap();
    faults.always(Verb::Release, Fault::Late(seconds(60)));
    drop(guard);
    let began = tokio::time::Instant::now();
    assert!(locks.lock("k").try_acquire().await.unwrap_err().is_contended());
    assert_eq!(began.elapsed(), LockClient::DEFAULT_REQUEST_TIMEOUT);
}

/// The grace period follows the last latency, so it may be too short for the only attempt.
///
/// Covers W3.
#[tokio::test(start_paused = true)]
async fn slow_release_does_not_use_up_a_bounded_wait() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    let guard = locks.lock("k").acquire().await.unwrap();
    faults.next(Verb::Release, 1, Fault::Late(seconds(2)));
    faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(seconds(1) / 5));
    drop(guard);
    let error = locks.lock("k").wait_at_most(seconds(1)).acquire().await.unwrap_err();
    assert!(error.is_timed_out(), "{error:#}");
}

/// Every grant takes longer than the request timeout, but a rejection is quick, as on a distant
/// register. The only holder that an attempt ever finds is the owner that it has just replaced.
///
/// Covers W3.
#[tokio::test(start_paused = true)]
async fn own_abandoned_grant_does_not_hide_an_outage() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    faults.always(Verb::Release, Fault::Late(seconds(1)));
    for _ in 0..100 {
        faults.next(Verb::TryAcquire, 2, Fault::DelayAnswer(seconds(3)));
        faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(seconds(1) / 2));
    }
    let acquiring = locks.lock("k").wait_forever().acquire();
    let result = tokio::time::timeout(seconds(20), acquiring).await.expect("it never gave up");
    assert!(result.unwrap_err().is_unavailable());
}

/// Covers W3.
#[tokio::test(start_paused = true)]
async fn error_reports_that_this_client_holds_the_lock() {
    let store = MemoryProvider::new();
    let locks = LockClient::new(store.clone());
    let others = LockClient::new(store);
    let held = locks.lock("k").ttl(seconds(600)).acquire().await.unwrap();
    for error in [
        locks.lock("k").try_acquire().await.unwrap_err(),
        locks.lock("k").wait_at_most(seconds(1)).acquire().await.unwrap_err(),
    ] {
        assert!(error.is_held_by_another(), "{error}");
        assert!(error.to_string().contains("not re-entrant"), "{error}");
    }
    let error = others.lock("k").try_acquire().await.unwrap_err();
    assert!(!error.to_string().contains("not re-entrant"), "{error}");
    held.release().await.unwrap();
    let _theirs = others.lock("k").acquire().await.unwrap();
    let error = locks.lock("k").try_acquire().await.unwrap_err();
    assert!(!error.to_string().contains("not re-entrant"), "{error}");
}

/// Returns a fault that fails a request as if its connection had been closed.
fn closed(effect: Effect) -> Fault {
    let error = Error::new(ErrorKind::Unavailable, "the connection was closed");
    Fault::Fail(error.with_effect(effect).with_disconnected(true))
}

///
#[tokio::test(start_paused = true)]
async fn request_is_resent_if_its_connection_was_closed() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    for effect in [Effect::NotApplied, Effect::Unknown] {
        for operation in [Verb::TryAcquire, Verb::Renew, Verb::Inspect, Verb::Release] {
            faults.next(operation, 1, closed(effect));
        }
        let guard = locks.lock("k").try_acquire().await.unwrap();
        guard.renew().await.unwrap();
        assert!(!locks.inspect("k").await.unwrap().is_free());
        guard.release().await.unwrap();
        assert!(locks.inspect("k").await.unwrap().is_free());
        // Each new connection may belong to another runtime that is just shutting down.
        faults.next(Verb::TryAcquire, 8, closed(effect));
        locks.lock("k").try_acquire().await.unwrap().release().await.unwrap();
        faults.next(Verb::TryAcquire, 10, closed(effect));
        let error = locks.lock("k").try_acquire().await.unwrap_err();
        assert!(error.is_disconnected(), "the tenth disconnect is an outage: {error}");
    }
}

/// If the first copy of a release frees the key, the second finds nothing, which is not a loss.
///
/// Covers G4.
#[tokio::test(start_paused = true)]
async fn resent_release_is_distinguished_from_a_real_loss() {
    let faults = Faults::new();
    let store = MemoryProvider::new();
    let locks = LockClient::new(faults.around(store.clone()));
    for (effect, is_lost) in [(Effect::Unknown, false), (Effect::NotApplied, true)] {
        let guard = locks.lock("k").acquire().await.unwrap();
        store.expire_now("k"); // simulates either the first copy or a real loss
        faults.next(Verb::Release, 1, closed(effect));
        assert_eq!(guard.release().await.is_err_and(|error| error.is_lost()), is_lost);
    }
    let guard = locks.lock("k").ttl(seconds(1)).no_renewal().acquire().await.unwrap();
    tokio::time::sleep(seconds(2)).await;
    faults.next(Verb::Release, 1, closed(Effect::Unknown));
    assert!(guard.release().await.unwrap_err().is_lost(), "the lease had already expired");
}

/// A provider limited to five concurrent requests.
#[derive(Debug)]
struct Limited(Faulty<MemoryProvider>, ProviderInfo);

impl Limited {
    fn new(provider: Faulty<MemoryProvider>) -> Self {
        let info = provider.info().clone().with_max_requests(5);
        Self(provider, info)
    }
}

impl LockProvider for Limited {
    fn info(&self) -> &ProviderInfo {
        &self.1
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }
}

/// The releases queue behind each other for longer than the TTL.
///
/// Covers G2.
#[tokio::test(start_paused = true)]
async fn lock_is_renewed_until_its_release_is_sent() {
    let faults = Faults::new();
    let locks = LockClient::new(Limited::new(faults.around(MemoryProvider::new())));
    let mut guards = Vec::new();
    for number in 0..100 {
        let lock = locks.lock(format!("k{number}")).ttl(seconds(10));
        guards.push(lock.acquire().await.unwrap());
    }
    faults.always(Verb::Release, Fault::DelayAnswer(seconds(1)));
    let mut releasing = JoinSet::new();
    guards.into_iter().for_each(|guard| drop(releasing.spawn(guard.release())));
    releasing.join_all().await.into_iter().for_each(Result::unwrap);
}

/// The first acquisition is granted the key but times out. By then the second is the head of the
/// local queue, and the only one to make attempts.
///
/// Covers U1.
#[tokio::test(start_paused = true)]
async fn unanswered_grant_does_not_block_the_waiter_ahead() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(seconds(3)));
    let use_after = async |delay| {
        tokio::time::sleep(delay).await;
        locks.lock("k").wait_forever().acquire().await.unwrap().release().await.unwrap();
    };
    let began = tokio::time::Instant::now();
    tokio::join!(use_after(seconds(0)), use_after(seconds(1)));
    assert!(began.elapsed() < seconds(5), "{:?}", began.elapsed());
}
