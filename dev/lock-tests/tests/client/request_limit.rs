//! The limit on requests that a backend declares, while its server blocks renewals.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, ProviderInfo, Release, Renewal, Ttl, async_trait};
use lock_core::{Lock, LockClient, LockProvider, Result};
use lock_memory::MemoryProvider;
use lock_testkit::internals::batching::hold;
use tokio::sync::Semaphore;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// A store with a pool, whose server waits for 50 seconds to renew a key that starts with `row`.
///
/// It takes six seconds to renew the key `slow`, and to acquire or release one under `slow/`.
#[derive(Clone, Debug)]
struct Pooled {
    memory: MemoryProvider,
    info: ProviderInfo,
    pool: Arc<Semaphore>,
    /// The number of calls that have found the pool empty.
    waits: Arc<AtomicUsize>,
}

impl Pooled {
    fn new(size: usize) -> Self {
        let memory = MemoryProvider::new();
        let info = memory.info().clone().with_max_requests(size);
        Self { memory, info, pool: Arc::new(Semaphore::new(size)), waits: Arc::default() }
    }

    async fn send<T>(&self, delay: Duration, request: impl Future<Output = T>) -> T {
        self.waits.fetch_add(usize::from(self.pool.available_permits() == 0), SeqCst);
        let _connection = self.pool.acquire().await.unwrap();
        if !delay.is_zero() {
            sleep(delay).await;
        }
        request.await
    }
}

impl LockProvider for Pooled {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        let (renewals, others) = match claim.key().as_str() {
            key if key.starts_with("row") => (50 * SECOND, Duration::ZERO),
            key if key.starts_with("slow/") => (Duration::ZERO, 6 * SECOND),
            "slow" => (6 * SECOND, Duration::ZERO),
            _ => (Duration::ZERO, Duration::ZERO),
        };
        let lock = self.memory.lock(claim);
        Arc::new(PooledLock { store: self.clone(), renewals, others, lock })
    }
}

#[derive(Debug)]
struct PooledLock {
    store: Pooled,
    /// How long renewals and the other operations take.
    renewals: Duration,
    others: Duration,
    lock: Arc<dyn Lock>,
}

#[async_trait]
impl Lock for PooledLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.store.send(self.others, self.lock.try_acquire()).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.store.send(self.renewals, self.lock.renew(ttl)).await
    }

    async fn release(&self) -> Result<Release> {
        self.store.send(self.others, self.lock.release()).await
    }
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn blocked_keys_leave_room_for_the_others() {
    for (pool, blocked, ttl) in [(5, 1, 120 * SECOND), (10, 6, 30 * SECOND)] {
        let locks = LockClient::new(Pooled::new(pool));
        let _blocked = hold(&locks, "row", blocked, ttl).await;
        let healthy = locks.lock("k").ttl(10 * SECOND).acquire().await.unwrap();
        for _ in 0..240 {
            sleep(SECOND).await;
            locks.lock("free").try_acquire().await.unwrap().release().await.unwrap();
        }
        healthy.release().await.unwrap();
    }
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn overdue_renewals_count_towards_the_limit() {
    let store = Pooled::new(10);
    let guards = hold(&LockClient::new(store.clone()), "row", 100, 120 * SECOND).await;
    sleep(240 * SECOND).await;
    assert!(guards.iter().any(|guard| !guard.is_held()), "the store should have been overloaded");
    assert_eq!(store.waits.load(SeqCst), 0);
}

/// The attempts time out, and so do the retries of their undos.
///
/// Covers G6.
#[tokio::test(start_paused = true)]
async fn retries_of_other_keys_do_not_cut_a_slow_renewal_short() {
    let locks = LockClient::new(Pooled::new(20));
    let guard = locks.lock("slow").acquire().await.unwrap();
    for number in 0..60 {
        tokio::spawn(locks.lock(format!("slow/{number}")).try_acquire());
        sleep(SECOND / 2).await;
    }
    sleep(30 * SECOND).await;
    guard.release().await.unwrap();
}
