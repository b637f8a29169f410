//! Waiting for a key without taking it exclusively.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use lock_core::backend::{Claim, Effect, Inspect, Limit, ProviderInfo};
use lock_core::{Error, ErrorKind, Fairness, Lock, LockClient, LockProvider, Result};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn callers_continue_together_when_the_holder_is_done() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    for verb in [Verb::TryAcquire, Verb::Release, Verb::HandOver] {
        faults.always(verb, Fault::DelayAnswer(SECOND / 100));
    }
    for holder in [locks.lock("k"), locks.semaphore("k", 2)] {
        let guard = holder.acquire().await.unwrap();
        let began = Instant::now();
        tokio::spawn(guard.run(|_| sleep(SECOND)));
        try_join_all((0..300).map(|_| locks.lock("k").until_free())).await.unwrap();
        // One by one, they would take six seconds.
        assert!((SECOND..SECOND * 5 / 4).contains(&began.elapsed()), "{:?}", began.elapsed());
        assert!(locks.inspect("k").await.unwrap().is_free());
    }
}

#[tokio::test(start_paused = true)]
async fn wait_is_bounded_and_ignores_readers() {
    let locks = LockClient::new(MemoryProvider::new());
    let _writer = locks.lock("k").acquire().await.unwrap();
    assert!(locks.lock("k").wait_at_most(SECOND).until_free().await.unwrap_err().is_timed_out());
    let _reader = locks.lock("r").shared().acquire().await.unwrap();
    locks.lock("r").no_wait().until_free().await.unwrap();
}

const ALL_ORDERS: [Fairness; 3] = [Fairness::Turns, Fairness::Fifo, Fairness::Race];

fn client(store: impl LockProvider, fairness: Fairness) -> LockClient {
    LockClient::builder(store).fairness(fairness).build().unwrap()
}

#[derive(Debug)]
struct WithoutInspect(MemoryProvider);

impl LockProvider for WithoutInspect {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_keeps_nobody_from_a_free_permit() {
    for fairness in ALL_ORDERS {
        let store = MemoryProvider::new();
        let clients =
            [client(store.clone(), fairness), client(WithoutInspect(store.clone()), fairness)];
        let first = clients[0].semaphore("s", 8).acquire().await.unwrap();
        let watch = |locks: &LockClient| tokio::spawn(locks.lock("s").until_free());
        let watchers: Vec<_> = clients.iter().cycle().take(20).map(watch).collect();
        sleep(SECOND).await;

        assert_eq!(store.waiters("s"), 0, "{fairness}");
        for locks in &clients {
            let permit = locks.semaphore("s", 8).wait_at_most(10 * SECOND).acquire();
            let permit = timeout(SECOND / 100, permit).await.unwrap().unwrap();
            permit.release().await.unwrap();
        }
        assert!(watchers.iter().all(|watcher| !watcher.is_finished()));

        first.release().await.unwrap();
        let results = timeout(SECOND / 2, try_join_all(watchers)).await.unwrap().unwrap();
        assert!(results.iter().all(Result::is_ok));
    }
}

#[tokio::test(start_paused = true)]
async fn place_is_given_up_once_permits_hold_the_key() {
    for (fairness, is_one_client) in
        ALL_ORDERS.into_iter().flat_map(|one| [(one, true), (one, false)])
    {
        let store = MemoryProvider::new();
        let locks = client(store.clone(), fairness);
        let other = || if is_one_client { locks.clone() } else { client(store.clone(), fairness) };
        let writer = locks.lock("s").acquire().await.unwrap();
        let early = tokio::spawn(other().semaphore("s", 8).acquire());
        sleep(SECOND).await;
        let watcher = tokio::spawn(other().lock("s").until_free());
        sleep(SECOND).await;
        let late = tokio::spawn(other().semaphore("s", 8).acquire());
        sleep(SECOND).await;

        writer.release().await.unwrap();
        let permits = timeout(3 * SECOND, try_join_all([early, late])).await.unwrap().unwrap();
        assert!(permits.iter().all(Result::is_ok));
        drop(permits);
        timeout(SECOND, watcher).await.unwrap().unwrap().unwrap();
    }
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn place_is_kept_among_writers_even_after_permits_held_the_key() {
    let store = MemoryProvider::new();
    let locks = || client(store.clone(), Fairness::Fifo);
    let permit = locks().semaphore("k", 2).acquire().await.unwrap();
    let first = tokio::spawn(locks().lock("k").acquire());
    let watcher = tokio::spawn(locks().lock("k").until_free());
    sleep(SECOND).await;
    permit.release().await.unwrap();
    let first = first.await.unwrap().unwrap();
    sleep(SECOND).await;
    let second = tokio::spawn(locks().lock("k").acquire());
    sleep(SECOND).await;

    assert!(!watcher.is_finished());
    first.release().await.unwrap();
    let _second = second.await.unwrap().unwrap();
    timeout(SECOND, watcher).await.unwrap().unwrap().unwrap();
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn callers_of_one_client_share_their_polls() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    let _permit = locks.semaphore("s", 2).acquire().await.unwrap();
    for _ in 0..300 {
        tokio::spawn(locks.lock("s").until_free());
    }
    sleep(5 * SECOND).await;

    faults.forget_calls();
    sleep(10 * SECOND).await;
    assert!(faults.calls().len() < 300, "{} requests", faults.calls().len());
}

/// A backend that declares a limit of one holder.
#[derive(Debug)]
struct OneHolder<P> {
    info: ProviderInfo,
    store: P,
}

impl<P: LockProvider> LockProvider for OneHolder<P> {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.store.lock(claim)
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        self.store.as_inspect()
    }
}

/// Waits for a key on a backend that rejects the reader, and whose inspections fail with `kind`.
async fn until_free_if_rejected(store: impl LockProvider, kind: ErrorKind) -> Result<()> {
    let fail = |kind| Fault::Fail(Error::new(kind, "injected").with_effect(Effect::NotApplied));
    let faults = Faults::new();
    faults.always(Verb::TryAcquire, fail(ErrorKind::Unsupported));
    faults.always(Verb::Inspect, fail(kind));

    let info = store.info().clone().with_max_holders(Limit::new(1).unwrap());
    LockClient::new(OneHolder { info, store: faults.around(store) }).lock("k").until_free().await
}

#[tokio::test(start_paused = true)]
async fn key_at_a_declared_limit_of_readers_is_free_without_an_inspection() {
    let without_inspect = WithoutInspect(MemoryProvider::new());
    until_free_if_rejected(without_inspect, ErrorKind::Unsupported).await.unwrap();
    for kind in [ErrorKind::Denied, ErrorKind::Unavailable] {
        until_free_if_rejected(MemoryProvider::new(), kind).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn store_that_rejects_every_request_has_no_free_keys() {
    let waited = until_free_if_rejected(MemoryProvider::new(), ErrorKind::Unsupported).await;
    assert!(waited.unwrap_err().is_unsupported());
}
