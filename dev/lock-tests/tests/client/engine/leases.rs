//! Renewing a lease and noticing its loss.

use std::sync::Arc;
use std::time::Duration;

use lock_core::{LockClient, LockKey};
use lock_memory::{Fault, Faults, ManualClock, MemoryProvider, Verb};

use super::seconds;

#[tokio::test]
async fn an_hour_of_renewals_takes_no_time_on_a_manual_clock() {
    let clock = ManualClock::new();
    let faults = Faults::new();
    let store = MemoryProvider::builder().clock(clock.clone()).build();
    let client = LockClient::new(faults.around(store));
    let guard = client.lock("k").ttl(seconds(30)).acquire().await.unwrap();
    clock.advance(seconds(3600)).await;
    assert!(guard.is_held());
    let renewals = faults.count(Verb::Renew);
    assert!((327..=400).contains(&renewals), "{renewals} renewals in an hour at 10 s ± 10 %");
}

/// The loss is detected without sending a request.
///
/// Covers G1, B-W11, R-2.
#[tokio::test]
async fn process_paused_past_its_ttl_detects_the_loss() {
    let clock = ManualClock::new();
    let faults = Faults::new();
    let store = MemoryProvider::builder().clock(clock.clone()).build();
    let client = LockClient::new(faults.around(store.clone()));
    for _ in 0..1_000 {
        let guard = client.lock("k").ttl(seconds(30)).acquire().await.unwrap();
        let calls = faults.calls().len();
        clock.jump(seconds(31));
        // No task has run since the pause, so this relies on the clock alone.
        assert!(!guard.is_held());
        assert!(guard.check(Duration::ZERO).unwrap_err().is_lost());
        assert_eq!(faults.calls().len(), calls);
        // The loss is final, even if the store would grant a renewal.
        assert!(guard.renew_to(seconds(30)).await.unwrap_err().is_lost());
        drop(guard);
        clock.advance(seconds(1)).await;
    }
}

/// Covers G2.
#[tokio::test]
async fn response_after_the_deadline_does_not_revive_the_lease() {
    let clock = ManualClock::new();
    let faults = Faults::new();
    let store = MemoryProvider::builder().clock(clock.clone()).build();
    let builder = LockClient::builder(faults.around(store)).request_timeout(seconds(100));
    let client = builder.build().unwrap();
    let guard = client.lock("k").ttl(seconds(30)).no_renewal().acquire().await.unwrap();
    faults.next(Verb::Renew, 1, Fault::DelayAnswer(seconds(29)));
    let renewal = tokio::spawn(async move { (guard.renew_to(seconds(60)).await, guard) });
    clock.advance(seconds(40)).await;
    let (renewed, guard) = renewal.await.unwrap();
    assert!(renewed.is_err());
    assert!(!guard.is_held() && guard.lost().await.is_some());
}

/// Covers G1, R-3.
#[tokio::test]
async fn grant_that_arrives_after_expiry_yields_no_guard() {
    let clock = ManualClock::new();
    let faults = Faults::new();
    let store = MemoryProvider::builder().clock(clock.clone()).build();
    let builder = LockClient::builder(faults.around(store.clone())).request_timeout(seconds(100));
    let client = builder.build().unwrap();
    faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(seconds(30)));
    let acquiring =
        tokio::spawn(async move { client.lock("k").ttl(seconds(30)).try_acquire().await });
    clock.advance(Duration::ZERO).await;
    clock.jump(seconds(31));
    let error = acquiring.await.unwrap().unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    clock.advance(seconds(1)).await;
    drop(LockClient::new(store).lock("k").try_acquire().await.unwrap());
}

/// Covers G4, B-W5, R-44.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_renewal_follows_a_release() {
    let faults = Faults::new();
    let client = LockClient::new(faults.around(MemoryProvider::new()));
    for round in 0..5_000 {
        let key = LockKey::new(format!("k{}", round % 8)).unwrap();
        let ttl = Duration::from_secs(20);
        let guard = client.lock(&key).ttl(ttl).acquire().await.unwrap();
        let guard = Arc::new(guard);
        let renewing = {
            let guard = Arc::clone(&guard);
            tokio::spawn(async move {
                for _ in 0..3 {
                    let _ = guard.renew_to(ttl).await;
                }
            })
        };
        if round % 2 == 0 {
            tokio::task::yield_now().await;
        }
        renewing.abort();
        let _ = renewing.await;
        let guard = Arc::into_inner(guard).expect("the renewal task dropped its clone");
        guard.release().await.unwrap();
        let last = faults.calls().pop().unwrap();
        assert_eq!(last.verb, Verb::Release, "round {round}");
        faults.forget_calls();
    }
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn failing_renewal_is_not_retried_forever() {
    let faults = Faults::new();
    let client = LockClient::new(faults.around(MemoryProvider::new()));
    faults.always(Verb::Renew, Fault::unavailable());
    for ttl in [Duration::from_millis(10), seconds(1), seconds(60), seconds(86_400)] {
        faults.forget_calls();
        let guard = client.lock("k").ttl(ttl).acquire().await.unwrap();
        assert!(guard.lost().await.is_some());
        let tries = faults.count(Verb::Renew);
        assert!((1..=40).contains(&tries), "{tries} renewals of a lease of {ttl:?}");
        assert!(guard.release().await.unwrap_err().is_lost());
    }
}

/// Covers E4, B-W6.
#[tokio::test(start_paused = true)]
async fn former_holder_never_renews_the_next_holders_lease() {
    let store = MemoryProvider::new();
    let faults = Faults::new();
    let client = LockClient::new(faults.around(store.clone()));
    let former = client.lock("k").ttl(seconds(30)).acquire().await.unwrap();
    store.expire_now(former.key());
    let next = client.lock("k").ttl(seconds(60)).acquire().await.unwrap();
    let before = next.remaining().await.unwrap().unwrap();
    assert!(former.lost().await.is_some());
    assert!(faults.count(Verb::Renew) >= 1, "no renewal was attempted");
    let left = next.remaining().await.unwrap().unwrap();
    assert!(left < before, "{left:?} remaining, previously {before:?}");
    drop(former);
    tokio::time::sleep(seconds(1)).await;
    next.release().await.unwrap();
}
