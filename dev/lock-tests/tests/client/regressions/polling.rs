//! Regressions in how often waiters poll, and how they share their requests.

use lock_core::backend::{Attempt, Claim, ProviderInfo, Release, Renewal, Ttl};
use lock_core::clock::SystemClock;
use lock_core::{Backoff, Error, ErrorKind, Fairness, Lock, LockClient, LockProvider, Result};
use lock_memory::{Fault, Faults, ManualClock, MemoryProvider, Verb};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use super::{ms, s, setup};

/// Covers W2.
#[test]
fn zero_delays_do_not_starve_the_runtime() {
    let rt = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let (tx, rx) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        rt.block_on(async {
            let clock = ManualClock::new();
            let store = MemoryProvider::builder().clock(clock.clone()).build();
            let faults = Faults::new();
            let client = LockClient::new(faults.around(store.clone()));
            faults.next(
                Verb::Subscribe,
                100000,
                Fault::Fail(Error::new(ErrorKind::Unavailable, "no")),
            );
            let holder = LockClient::new(store).lock("k").acquire().await.unwrap();
            let w = tokio::spawn(async move {
                client.lock("k").retry(Backoff::exponential(Duration::ZERO, s(1))).acquire().await
            });
            tokio::task::yield_now().await;
            holder.release().await.unwrap();
            clock.advance(s(1)).await;
            let _ = w.await.unwrap();
        });
        tx.send(()).unwrap();
    });
    assert!(rx.recv_timeout(s(5)).is_ok(), "the waiter spins forever");
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn hundred_waiters_make_one_request_per_handover() {
    let (store, faults, client) = setup();
    let holder = LockClient::new(store).lock("k").ttl(s(300)).acquire().await.unwrap();
    let mut set = Vec::new();
    for _ in 0..100 {
        let c = client.clone();
        set.push(tokio::spawn(async move {
            let g = c.lock("k").ttl(s(300)).retry(Backoff::fixed(s(10))).acquire().await.unwrap();
            g.release().await.unwrap();
        }));
    }
    sleep(s(1)).await;
    let before = faults.count(Verb::TryAcquire);
    holder.release().await.unwrap();
    for h in set {
        h.await.unwrap();
    }
    let n = faults.count(Verb::TryAcquire);
    assert!(
        before <= 4 && n - before <= 200,
        "{before} requests while held, {} for 100 hand-overs",
        n - before
    );
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn hundred_waiters_without_hints_poll_like_one() {
    let (store, faults, client) = setup();
    let _holder = LockClient::new(store).lock("k").ttl(s(300)).acquire().await.unwrap();
    faults.next(
        Verb::Subscribe,
        1_000_000,
        Fault::Fail(Error::new(ErrorKind::Unavailable, "no hints")),
    );
    for _ in 0..100 {
        let c = client.clone();
        tokio::spawn(async move { c.lock("k").acquire().await.map(drop) });
    }
    sleep(s(10)).await;
    let n = faults.count(Verb::TryAcquire);
    let w = faults.count(Verb::Subscribe);
    assert!(
        n < 500,
        "100 local waiters on one key made {n} attempts and {w} subscriptions in 10 s"
    );
}

/// Covers W2.
#[test]
fn zero_delays_in_the_local_queue_do_not_starve_the_runtime() {
    let (tx, rx) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let rt = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        rt.block_on(async {
            let store = MemoryProvider::new();
            let client = LockClient::builder(store.clone()).clock(SystemClock).build().unwrap();
            let holder = client.lock("k").ttl(s(300)).acquire().await.unwrap();
            let a = client.clone();
            let b = client.clone();
            let a = tokio::spawn(async move {
                a.lock("k").retry(Backoff::fixed(s(1))).acquire().await.map(drop)
            });
            tokio::task::yield_now().await;
            let b = tokio::spawn(async move {
                b.lock("k").retry(Backoff::fixed(Duration::ZERO)).acquire().await.map(drop)
            });
            sleep(ms(100)).await;
            holder.release().await.unwrap();
            let _ = (a.await, b.await);
            tx.send(()).unwrap();
        });
    });
    assert!(rx.recv_timeout(s(8)).is_ok(), "the waiter spins forever and blocks the runtime");
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn fast_polling_waiter_is_not_slowed_by_a_slow_head() {
    let (store, faults, client) = setup();
    faults.next(
        Verb::Subscribe,
        1_000,
        Fault::Fail(Error::new(ErrorKind::Unavailable, "no hints")),
    );
    let holder = LockClient::new(store).lock("k").ttl(s(300)).acquire().await.unwrap();
    let a = client.clone();
    tokio::spawn(async move {
        let g = a.lock("k").retry(Backoff::fixed(s(45))).acquire().await;
        drop(g);
    });
    sleep(ms(1)).await;
    let b = client.clone();
    let b = tokio::spawn(async move {
        drop(b.lock("k").retry(Backoff::fixed(ms(50))).acquire().await.unwrap());
    });
    sleep(s(1)).await;
    holder.release().await.unwrap();
    let st = Instant::now();
    b.await.unwrap();
    assert!(st.elapsed() < s(1), "polls every 50 ms, got a free key after {:?}", st.elapsed());
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn unpolled_head_is_bypassed() {
    let (store, _faults, client) = setup();
    let holder = LockClient::new(store.clone()).lock("k").ttl(s(300)).acquire().await.unwrap();
    let mut head = Box::pin(client.lock("k").wait_forever().acquire());
    let _ = timeout(ms(10), &mut head).await; // in a select! loop whose other branch now runs
    let c = client.clone();
    let b = tokio::spawn(async move {
        drop(c.lock("k").wait_forever().acquire().await.unwrap());
    });
    sleep(s(1)).await;
    holder.release().await.unwrap();
    let r = timeout(s(3600), b).await;
    assert!(r.is_ok(), "the key has been free for an hour");
    drop(head);
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn other_waiters_do_not_consume_the_heads_retries() {
    let (store, faults, client) = setup();
    faults.always(Verb::Subscribe, Fault::Fail(Error::new(ErrorKind::Unavailable, "no hints")));
    let _holder = LockClient::new(store).lock("k").ttl(s(3000)).acquire().await.unwrap();
    let a = client.clone();
    let began = Instant::now();
    let a = tokio::spawn(async move {
        let r = a
            .lock("k")
            .wait_forever()
            .retry(Backoff::fixed(s(60)).max_retries(3))
            .acquire()
            .await
            .map(drop);
        (r, began.elapsed())
    });
    sleep(ms(1)).await;
    let b = client.clone();
    tokio::spawn(async move {
        drop(b.lock("k").wait_forever().retry(Backoff::fixed(ms(10))).acquire().await);
    });
    let (r, t) = a.await.unwrap();
    assert!(t >= s(180), "3 retries of 60 s ended after {t:?}: {r:?}");
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn subscribing_does_not_consume_a_retry() {
    let (store, _faults, client) = setup();
    let _holder = LockClient::new(store).lock("k").ttl(s(3000)).acquire().await.unwrap();
    let began = Instant::now();
    let r = client
        .lock("k")
        .wait_forever()
        .retry(Backoff::fixed(s(10)).max_retries(1))
        .acquire()
        .await
        .map(drop);
    assert!(began.elapsed() >= s(10), "a retry of 10 s ended after {:?}: {r:?}", began.elapsed());
}

#[derive(Debug)]
struct SlowProvider(MemoryProvider, Arc<AtomicUsize>, Arc<AtomicUsize>);
#[derive(Debug)]
struct SlowLock(Arc<dyn Lock>, Arc<AtomicUsize>, Arc<AtomicUsize>);
impl LockProvider for SlowProvider {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }
    fn lock(&self, c: Claim) -> Arc<dyn Lock> {
        Arc::new(SlowLock(self.0.lock(c), self.1.clone(), self.2.clone()))
    }
}

struct InFlight(Arc<AtomicUsize>);
impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[async_trait::async_trait]
impl Lock for SlowLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        let n = self.1.fetch_add(1, Ordering::SeqCst) + 1;
        let _in_flight = InFlight(self.1.clone());
        self.2.fetch_max(n, Ordering::SeqCst);
        sleep(ms(1500)).await;
        self.0.try_acquire().await
    }
    async fn renew(&self, t: Ttl) -> Result<Renewal> {
        self.0.renew(t).await
    }
    async fn release(&self) -> Result<Release> {
        self.0.release().await
    }
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn a_slow_backend_gets_one_request_at_a_time() {
    let store = MemoryProvider::new();
    let _holder = LockClient::new(store.clone()).lock("k").ttl(s(3000)).acquire().await.unwrap();
    let now = Arc::default();
    let peak = Arc::<AtomicUsize>::default();
    let client = LockClient::new(SlowProvider(store, now, peak.clone()));
    let a = client.clone();
    tokio::spawn(async move { drop(a.lock("k").wait_forever().acquire().await) });
    sleep(s(2)).await;
    peak.store(0, Ordering::SeqCst);
    for _ in 0..100 {
        let a = client.clone();
        tokio::spawn(async move { drop(a.lock("k").wait_forever().acquire().await) });
    }
    sleep(s(30)).await;
    assert!(
        peak.load(Ordering::SeqCst) <= 1,
        "{} concurrent requests",
        peak.load(Ordering::SeqCst)
    );
}

/// Each attempt cancelled the unfinished subscribe. On PostgreSQL, that also abandoned a half-open
/// connection every time.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn waiter_joins_the_queue_although_subscribing_outlasts_its_retry_delay() {
    let (store, faults, client) = setup();
    faults.always(Verb::Subscribe, Fault::DelayAnswer(ms(500)));
    let other = LockClient::new(store);
    let holder = other.lock("k").acquire().await.unwrap();
    let first = tokio::spawn(client.lock("k").retry(Backoff::fixed(ms(70))).acquire());
    sleep(ms(400)).await;
    assert!(faults.count(Verb::TryAcquire) > 4, "the waiter must poll while it subscribes");
    sleep(s(1)).await;
    let second = tokio::spawn(other.lock("k").fairness(Fairness::Fifo).acquire());
    sleep(s(1)).await;
    holder.release().await.unwrap();
    let _guard = timeout(s(1), first).await.expect("it was overtaken").unwrap().unwrap();
    assert_eq!(faults.count(Verb::Subscribe), 1);
    second.abort();
}

/// Covers M3.
#[tokio::test(start_paused = true)]
async fn waiter_joins_the_queue_although_subscribing_outlasts_the_request_timeout() {
    let (store, faults, client) = setup();
    faults.always(Verb::Subscribe, Fault::DelayAnswer(s(3)));
    let other = LockClient::new(store);
    let _holder = other.lock("k").acquire().await.unwrap();
    let _waiter = tokio::spawn(client.lock("k").acquire());
    sleep(s(5)).await;
    assert_eq!(other.inspect("k").await.unwrap().waiting(), Some(1));
}
