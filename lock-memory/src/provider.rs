//! `MemoryProvider` and its locks, which run each operation on the store under a mutex.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use lock_core::__private::locked;
use lock_core::backend::{
    Attempt, Batch, BatchOperation, BatchResponse, Claim, FencingFloor, Grant, HandOver, Hints,
    Inspect, List, Page, ProviderInfo, Queue, Release, RenewBatch, Renewal, Revoke, Subscription,
    Transfer, Ttl, ValueWrite, Values, check_raise,
};
use lock_core::clock::{Clock, Moment, TokioClock};
use lock_core::{
    Error, FencedValue, FencingToken, Lock, LockKey, LockProvider, Occupancy, OwnerToken, Result,
    ValueSnapshot, ValueVersion,
};

use crate::store::Store;
use crate::waiters::Waiting;

/// Any value would do, but changing it changes the timing of users' tests.
const JITTER_SEED: u64 = 0;

/// A provider that keeps locks in this process's memory.
///
/// **It excludes only tasks within one process**, so it lacks
/// [`CrossProcess`](lock_core::Capability::CrossProcess) unless it is built [as a
/// stand-in](MemoryBuilder::as_stand_in).
///
/// It has every other capability, which makes it suitable for testing code that uses a different
/// store in production. Clones share the same store. The store and its clients use tokio's clock
/// unless you set another with [`MemoryBuilder::clock`], so tests can control time with a paused
/// runtime or a [`ManualClock`](crate::ManualClock).
///
/// # Examples
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// use leasehold::LockClient;
/// use leasehold::memory::MemoryProvider;
///
/// let store = MemoryProvider::new();
/// let locks = LockClient::new(store.clone());
/// let guard = locks.lock("report").acquire().await?;
///
/// store.take_over(guard.key())?; // another owner has it now
/// assert!(guard.renew_to(std::time::Duration::from_secs(5)).await.unwrap_err().is_lost());
/// # Ok::<(), leasehold::Error>(()) }).unwrap();
/// ```
#[derive(Clone)]
pub struct MemoryProvider {
    inner: Arc<Inner>,
}

/// The state shared by a provider's clones.
struct Inner {
    info: ProviderInfo,
    clock: Arc<dyn Clock>,
    store: Mutex<Store>,
}

impl MemoryProvider {
    /// Creates an empty store that uses tokio's clock.
    pub fn new() -> Self {
        Self::builder().build()
    }

    /// Returns a [`MemoryBuilder`] for configuring a store.
    pub fn builder() -> MemoryBuilder {
        MemoryBuilder {
            name: "memory".into(),
            clock: None,
            poll_interval: Duration::ZERO,
            is_stand_in: false,
        }
    }

    /// Expires all leases on a key immediately, as if their TTLs had run out.
    ///
    /// Waiters are not notified.
    ///
    /// # Examples
    ///
    /// ```
    /// # use leasehold::LockClient;
    /// # use leasehold::memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// let store = MemoryProvider::new();
    /// let guard = LockClient::new(store.clone()).lock("report").acquire().await?;
    /// store.expire_now("report");
    /// assert!(guard.release().await.unwrap_err().is_lost());
    /// # Ok(())
    /// # }
    /// ```
    pub fn expire_now(&self, key: impl AsRef<str>) {
        self.inner.store().expire_now(key.as_ref());
    }

    /// Grants a key to a new owner for an hour, and returns that owner's token.
    ///
    /// Any current holders lose the key.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`](lock_core::ErrorKind::Invalid) for an invalid key, or
    /// [`ErrorKind::Unavailable`](lock_core::ErrorKind::Unavailable) if the operating system's
    /// random number generator fails.
    ///
    /// # Examples
    ///
    /// ```
    /// # use leasehold::LockClient;
    /// # use leasehold::memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// let store = MemoryProvider::new();
    /// let locks = LockClient::new(store.clone());
    /// let other = store.take_over("report")?;
    /// let occupancy = locks.inspect("report").await?;
    /// assert_eq!(occupancy.holder().unwrap().owner(), other.fingerprint());
    /// # Ok(())
    /// # }
    /// ```
    pub fn take_over<K>(&self, key: K) -> Result<OwnerToken>
    where
        K: TryInto<LockKey>,
        Error: From<K::Error>,
    {
        let key = key.try_into()?;
        let owner = OwnerToken::mint()?;
        let claim = Claim::new(key, owner, Ttl::new(std::time::Duration::from_hours(1))?);
        self.inner.apply(|store, now| store.take_over(&claim, now));
        Ok(owner)
    }

    /// Returns the number of claims waiting for a key in the store.
    ///
    /// # Examples
    ///
    /// ```
    /// # use leasehold::LockClient;
    /// # use leasehold::memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// let store = MemoryProvider::new();
    /// store.take_over("report")?;
    /// let locks = LockClient::new(store.clone());
    /// let waiter = tokio::spawn(locks.lock("report").acquire());
    /// while store.waiters("report") == 0 {
    ///     tokio::task::yield_now().await;
    /// }
    /// # waiter.abort();
    /// # Ok(())
    /// # }
    /// ```
    pub fn waiters(&self, key: impl AsRef<str>) -> usize {
        self.inner.store().waiters(key.as_ref())
    }
}

impl Default for MemoryProvider {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for MemoryProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryProvider")
            .field("name", &self.inner.info.name())
            .field("clock", &self.inner.clock)
            .finish_non_exhaustive()
    }
}

impl LockProvider for MemoryProvider {
    fn info(&self) -> &ProviderInfo {
        &self.inner.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(MemoryLock { inner: Arc::clone(&self.inner), claim })
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        Some(self)
    }

    fn as_list(&self) -> Option<&dyn List> {
        Some(self)
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        Some(self)
    }

    fn as_batch(&self) -> Option<&dyn Batch> {
        Some(self)
    }

    fn as_revoke(&self) -> Option<&dyn Revoke> {
        Some(self)
    }

    fn as_values(&self) -> Option<&dyn Values> {
        Some(self)
    }
}

#[async_trait]
impl Values for MemoryProvider {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        let value = self.inner.apply(|store, now| store.values.read(key, now).cloned());
        Ok(ValueSnapshot::new(value, Some(self.inner.clock.wall_time())))
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<ValueWrite> {
        Ok(self.inner.apply(|store, now| store.values.swap(key, expected, new, ttl, now)))
    }
}

#[async_trait]
impl RenewBatch for MemoryProvider {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        Ok(self.inner.apply(|store, now| {
            let renew = |claim| match store.renew(claim, claim.ttl(), now) {
                Renewal::Renewed(grant) => Some(grant),
                Renewal::Lost => None,
            };
            claims.iter().map(renew).collect()
        }))
    }
}

#[async_trait]
impl Batch for MemoryProvider {
    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        Ok(self.inner.apply(|store, now| batch.iter().map(|one| store.batched(one, now)).collect()))
    }
}

#[async_trait]
impl List for MemoryProvider {
    /// Returns all keys on a single page, sorted.
    async fn list(&self, prefix: &str, _: Option<&str>) -> Result<Page> {
        let held = self.inner.apply(|store, now| store.list(prefix, now));
        Ok(Page { held, next: None })
    }
}

#[async_trait]
impl Revoke for MemoryProvider {
    async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
        Ok(self.inner.apply(|store, now| store.revoke(key, fencing, now)))
    }
}

#[async_trait]
impl Inspect for MemoryProvider {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        Ok(self.inner.apply(|store, now| store.inspect(key, now)))
    }
}

impl Inner {
    fn store(&self) -> MutexGuard<'_, Store> {
        locked(&self.store)
    }

    /// Runs one operation. The clock is read under the mutex, so time never goes backwards between
    /// operations.
    fn apply<T>(&self, apply: impl FnOnce(&mut Store, Moment) -> T) -> T {
        let mut store = self.store();
        let now = self.clock.now();
        apply(&mut store, now)
    }
}

/// A counter that gives each store a unique id.
static BUILT: AtomicU64 = AtomicU64::new(1);

/// A builder for a [`MemoryProvider`].
///
/// # Examples
///
/// ```
/// # use leasehold::LockClient;
/// # use leasehold::memory::MemoryProvider;
/// use leasehold::memory::ManualClock;
///
/// let clock = ManualClock::new();
/// let store = MemoryProvider::builder().name("scratch").clock(clock.clone()).build();
/// let locks = LockClient::new(store);
/// ```
#[derive(Debug)]
#[must_use = "builders do nothing until `build` is called"]
pub struct MemoryBuilder {
    name: Arc<str>,
    clock: Option<Arc<dyn Clock>>,
    poll_interval: Duration,
    is_stand_in: bool,
}

impl MemoryBuilder {
    /// Sets the name shown in errors and events. The default is `memory`.
    pub fn name(mut self, name: impl Into<Arc<str>>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets the clock for the store and its clients. The default is tokio's clock.
    pub fn clock(mut self, clock: impl Clock) -> Self {
        self.clock = Some(Arc::new(clock));
        self
    }

    /// Makes waiters and an election's followers poll at most this often, which speeds up a
    /// simulation of many days. By default, each of them sends about one request per second.
    ///
    /// Waiters still react at once when a lock is released or reaches the end of its TTL. See
    /// [`ProviderInfo::with_poll_interval`] for the details.
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll_interval = interval;
        self
    }

    /// Makes the store claim to exclude other processes, **even though it does not**.
    ///
    /// Use this only to test a service that requires
    /// [`CrossProcess`](lock_core::Capability::CrossProcess).
    ///
    /// # Examples
    ///
    /// ```
    /// use leasehold::{Capability, LockClient};
    /// use leasehold::memory::MemoryProvider;
    ///
    /// let needed = [Capability::CrossProcess];
    /// assert!(LockClient::new(MemoryProvider::new()).require(needed).is_err());
    /// let store = MemoryProvider::builder().as_stand_in().build();
    /// assert!(LockClient::new(store).require(needed).is_ok());
    /// ```
    pub fn as_stand_in(mut self) -> Self {
        self.is_stand_in = true;
        self
    }

    /// Creates the store.
    pub fn build(self) -> MemoryProvider {
        let clock = self.clock.unwrap_or_else(|| Arc::new(TokioClock::new()));
        let info = ProviderInfo::new(self.name)
            .with_fencing(true)
            .with_metadata(true)
            .with_server_clock(true)
            .with_shared_locks(true)
            .with_semaphores(true)
            .with_concurrent_permits()
            .with_current_reads(true)
            .with_process_local(!self.is_stand_in)
            .with_poll_interval(self.poll_interval)
            .with_clock(Arc::clone(&clock))
            .with_jitter_seed(JITTER_SEED)
            .with_store_id(format!("memory {}", BUILT.fetch_add(1, Ordering::Relaxed)));
        MemoryProvider {
            inner: Arc::new(Inner { info, clock, store: Mutex::new(Store::default()) }),
        }
    }
}

struct MemoryLock {
    inner: Arc<Inner>,
    claim: Claim,
}

impl fmt::Debug for MemoryLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemoryLock").field(&self.claim).finish()
    }
}

impl MemoryLock {
    fn attempt(&self, waiting: Waiting, floor: u64) -> Attempt {
        self.inner.apply(|store, now| store.attempt(&self.claim, waiting, floor, now))
    }
}

#[async_trait]
impl Lock for MemoryLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        Ok(self.attempt(Waiting::No, 0))
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        Ok(self.inner.apply(|store, now| store.renew(&self.claim, ttl, now)))
    }

    async fn release(&self) -> Result<Release> {
        Ok(self.inner.apply(|store, now| store.release(&self.claim, now)))
    }

    fn as_hints(&self) -> Option<&dyn Hints> {
        Some(self)
    }

    fn as_queue(&self) -> Option<&dyn Queue> {
        Some(self)
    }

    fn as_hand_over(&self) -> Option<&dyn HandOver> {
        Some(self)
    }

    fn as_fencing_floor(&self) -> Option<&dyn FencingFloor> {
        Some(self)
    }
}

#[async_trait]
impl Hints for MemoryLock {
    async fn subscribe(&self) -> Result<Subscription> {
        Ok(self.inner.apply(|store, now| store.subscribe(&self.claim, now)))
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        Ok(self.attempt(Waiting::Listen, 0))
    }
}

#[async_trait]
impl Queue for MemoryLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        Ok(self.attempt(Waiting::Enqueue, 0))
    }
}

#[async_trait]
impl HandOver for MemoryLock {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        self.claim.mode().require_hand_over_to(next.mode())?;
        Ok(self.inner.apply(|store, now| store.hand_over(&self.claim, next, now)))
    }
}

#[async_trait]
impl FencingFloor for MemoryLock {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        Ok(self.attempt(Waiting::No, floor.as_u64()))
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        check_raise(to)?;
        Ok(self.inner.apply(|store, now| store.raise(&self.claim, to, now)))
    }
}
