//! Keys and shards that hang do not affect the rest of a client, and calls to them end in time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::backend::{
    Attempt, Claim, Grant, ProviderInfo, Release, RenewBatch, Renewal, Ttl, async_trait,
};
use lock_core::{Lock, LockClient, LockGuard, LockKey, LockProvider, Result};
use lock_memory::MemoryProvider;
use lock_testkit::internals::batching::{TTL, hold, release};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const LATENCY: Duration = Duration::from_millis(2);
/// The default request timeout plus a tenth.
const BOUND: Duration = Duration::from_millis(2_200);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    /// Like Redis Cluster: the first letter of a key is its shard, and no two keys share a batch.
    Sharded,
    /// Like a SQL server, whose batches skip locked rows.
    Skipping,
    /// Like a contended record: batches confirm nothing.
    Unbatched,
    /// A batch hangs if any of its keys does.
    Naive,
}

/// A store in which requests hang if their key starts with a given prefix.
#[derive(Clone, Debug)]
struct Store {
    memory: MemoryProvider,
    info: ProviderInfo,
    kind: Kind,
    stuck: Arc<Mutex<Option<&'static str>>>,
    latency: Arc<Mutex<Duration>>,
}

impl Store {
    fn new(kind: Kind, max_requests: usize) -> (Self, LockClient) {
        let memory = MemoryProvider::new();
        let info = memory.info().clone().with_max_requests(max_requests);
        let store =
            Self { memory, info, kind, stuck: Arc::default(), latency: Arc::new(LATENCY.into()) };
        (store.clone(), LockClient::new(store))
    }

    fn freeze(&self, prefix: &'static str) {
        *self.stuck.lock().unwrap() = Some(prefix);
    }

    fn thaw(&self, latency: Duration) {
        *self.stuck.lock().unwrap() = None;
        *self.latency.lock().unwrap() = latency;
    }

    fn is_stuck(&self, key: &LockKey) -> bool {
        self.stuck.lock().unwrap().is_some_and(|prefix| key.as_str().starts_with(prefix))
    }

    async fn reach(&self, key: &LockKey) {
        let latency = *self.latency.lock().unwrap();
        sleep(if self.is_stuck(key) { 100 * TTL } else { latency }).await;
    }
}

impl LockProvider for Store {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(StoreLock(self.clone(), claim.key().clone(), self.memory.lock(claim)))
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        Some(self)
    }
}

#[async_trait]
impl RenewBatch for Store {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        if self.kind == Kind::Unbatched {
            return Ok(vec![None; claims.len()]);
        }
        let stuck = claims.iter().find(|claim| self.is_stuck(claim.key()));
        if let Some(claim) = stuck.filter(|_| self.kind != Kind::Skipping) {
            self.reach(claim.key()).await;
        }
        sleep(LATENCY).await;
        let grants = self.memory.as_renew_batch().unwrap().renew_batch(claims).await?;
        let unless_stuck =
            |(grant, claim): (Option<Grant>, &Claim)| grant.filter(|_| !self.is_stuck(claim.key()));
        Ok(grants.into_iter().zip(claims).map(unless_stuck).collect())
    }

    fn group(&self, key: &LockKey) -> u64 {
        if self.kind == Kind::Sharded { key.as_str()[1..].parse().unwrap() } else { 0 }
    }

    fn shard(&self, key: &LockKey) -> u64 {
        if self.kind == Kind::Sharded { key.as_str().as_bytes()[0].into() } else { 0 }
    }
}

#[derive(Debug)]
struct StoreLock(Store, LockKey, Arc<dyn Lock>);

#[async_trait]
impl Lock for StoreLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.0.reach(&self.1).await;
        self.2.try_acquire().await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.0.reach(&self.1).await;
        self.2.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        self.0.reach(&self.1).await;
        self.2.release().await
    }
}

async fn readers(locks: &LockClient, key: &str, count: usize) -> Vec<LockGuard> {
    let mut guards = Vec::new();
    for _ in 0..count {
        guards.push(locks.lock(key).shared().acquire().await.unwrap());
    }
    guards
}

/// Drops guards of frozen keys one by one. Releases that started together would also time out
/// together, and leave the queue empty between their retries.
async fn start_a_stream_of_retries(guards: Vec<LockGuard>) {
    let interval = 4 * SECOND / u32::try_from(guards.len()).unwrap();
    for guard in guards {
        drop(guard);
        sleep(interval).await;
    }
    sleep(10 * SECOND).await;
}

/// Acquires a free key once a second for two TTLs, and returns the longest time that it took.
async fn slowest_acquisition(locks: &LockClient, key: &str) -> Duration {
    let mut slowest = Duration::ZERO;
    for _ in 0..2 * TTL.as_secs() {
        sleep(SECOND).await;
        let began = Instant::now();
        let guard = locks.lock(key).try_acquire().await.unwrap();
        slowest = slowest.max(began.elapsed());
        guard.release().await.unwrap();
    }
    slowest
}

/// Covers G3, T3.
#[tokio::test(start_paused = true)]
async fn frozen_shard_delays_no_request_to_another() {
    let (store, locks) = Store::new(Kind::Sharded, 10);
    let _frozen = hold(&locks, "a", 300, TTL).await;
    let healthy = hold(&locks, "b", 300, TTL).await;
    store.freeze("a");
    assert!(slowest_acquisition(&locks, "b999").await < 10 * LATENCY);
    release(healthy).await;
}

/// Covers G3, W1.
#[tokio::test(start_paused = true)]
async fn stuck_key_with_many_holders_and_contenders_delays_no_other_key() {
    let (store, locks) = Store::new(Kind::Skipping, 10);
    let _stuck = readers(&locks, "row", 30).await;
    let healthy = hold(&locks, "k", 200, TTL).await;
    store.freeze("row");
    let mut contenders = JoinSet::new();
    for _ in 0..30 {
        let locks = locks.clone();
        contenders.spawn(async move {
            loop {
                let began = Instant::now();
                assert!(locks.lock("row").try_acquire().await.unwrap_err().is_unavailable());
                assert!(began.elapsed() <= BOUND, "{:?}", began.elapsed());
            }
        });
    }
    assert!(slowest_acquisition(&locks, "free").await < 10 * LATENCY);
    assert!(contenders.try_join_next().is_none(), "a call to the stuck key outlasted its timeout");
    release(healthy).await;
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn retries_of_many_stuck_keys_delay_no_other_key() {
    let (store, locks) = Store::new(Kind::Skipping, 10);
    let healthy = hold(&locks, "k", 100, TTL).await;
    let mut stuck = Vec::new();
    for number in 0..200 {
        let lock = locks.lock(format!("row{number}")).ttl(5 * TTL).renew_every(SECOND);
        stuck.push(lock.acquire().await.unwrap());
    }
    store.freeze("row");
    sleep(45 * SECOND).await; // until each has failed once
    assert!(slowest_acquisition(&locks, "free").await < 10 * LATENCY);
    release(healthy).await;
}

/// None of the stuck renewals has failed yet, so they are not retries.
///
/// Covers G3.
#[tokio::test(start_paused = true)]
async fn first_tries_of_many_stuck_keys_cost_no_other_lock() {
    for (count, ttl) in [(1_000, TTL), (20, TTL / 3), (1, TTL / 50)] {
        let (store, locks) = Store::new(Kind::Skipping, 10);
        let _stuck = hold(&locks, "row", 300, TTL).await;
        let healthy = hold(&locks, "k", count, ttl).await;
        store.freeze("row");
        assert!(slowest_acquisition(&locks, "free").await < 10 * LATENCY);
        release(healthy).await;
    }
}

/// Nine slots would be too few.
///
/// Covers G3, G6.
#[tokio::test(start_paused = true)]
async fn renewals_get_every_slot_of_a_store_that_is_merely_slow() {
    let (store, locks) = Store::new(Kind::Unbatched, 10);
    let guards = hold(&locks, "k", 1_000, TTL).await;
    store.thaw(SECOND * 225 / 1_000);
    sleep(3 * TTL).await;
    assert!(guards.iter().all(|guard| guard.is_held()));
}

/// After a failed batch, one lock is renewed alone to see whether the store is down.
///
/// Covers G3, T3.
#[tokio::test(start_paused = true)]
async fn probe_of_the_stuck_key_does_not_doom_its_batch() {
    let (store, locks) = Store::new(Kind::Naive, 1_000);
    let _stuck = readers(&locks, "a", 1_500).await; // so that most probes are stuck
    let healthy = hold(&locks, "k", 50, TTL).await;
    store.freeze("a");
    sleep(2 * TTL).await;
    release(healthy).await;
}

/// Covers G4, W1.
#[tokio::test(start_paused = true)]
async fn calls_to_a_frozen_store_end_within_the_timeout() {
    let (store, locks) = Store::new(Kind::Naive, 10);
    let mut guards = hold(&locks, "k", 2_000, 10 * SECOND).await;
    store.freeze("");
    let mut calls = JoinSet::new();
    for _ in 0..20 {
        sleep(SECOND / 4).await;
        let locks = locks.clone();
        let released = guards.pop();
        let renewed = guards.pop();
        calls.spawn(async move {
            let began = Instant::now();
            let (acquire, release, renew) = tokio::join!(
                async { (locks.lock("free").try_acquire().await.is_err(), began.elapsed()) },
                async { (released.unwrap().release().await.is_err(), began.elapsed()) },
                async { (renewed.unwrap().renew().await.is_err(), began.elapsed()) },
            );
            [("try_acquire", acquire), ("release", release), ("renew", renew)]
        });
    }
    for (call, (has_failed, took)) in calls.join_all().await.into_iter().flatten() {
        assert!(has_failed && took <= BOUND + LATENCY, "{call} took {took:?}");
    }
}

/// These readers need six requests in flight, which is more than a key starts with.
///
/// Covers G3, G4, M2.
#[tokio::test(start_paused = true)]
async fn busy_key_that_responds_gets_the_slots_it_needs() {
    let (store, locks) = Store::new(Kind::Unbatched, 10);
    let guards = readers(&locks, "k", 300).await;
    store.thaw(SECOND / 5);
    sleep(3 * TTL).await;
    for guard in guards {
        timeout(SECOND, guard.release()).await.expect("waited behind renewals").unwrap();
    }
}

/// The release has to wait for its own lock's renewal, and afterwards has the priority of one.
///
/// Covers G4, M2.
#[tokio::test(start_paused = true)]
async fn release_during_a_renewal_does_not_queue_behind_other_renewals() {
    let (store, locks) = Store::new(Kind::Unbatched, 10);
    let others = readers(&locks, "k", 100).await;
    let reader = locks.lock("k").shared().ttl(2 * TTL).renew_every(SECOND / 10);
    let guard = reader.acquire().await.unwrap();
    store.thaw(SECOND / 2);
    sleep(SECOND / 4).await;
    let mut renewals = JoinSet::new();
    for other in others {
        renewals.spawn(async move { other.renew().await });
    }
    timeout(SECOND, guard.release()).await.expect("waited behind renewals").unwrap();
}

/// Every retry waits for a slot, and the store needs nearly a whole timeout to respond. If the wait
/// were deducted from the timeout, no retry would ever get a response.
///
/// Covers G5.
#[tokio::test(start_paused = true)]
async fn backlog_of_retries_clears_on_a_distant_store() {
    let (store, locks) = Store::new(Kind::Naive, 10);
    let guards = hold(&locks, "k", 100, 10 * TTL).await;
    let keys: Vec<_> = guards.iter().map(|guard| guard.key().clone()).collect();
    store.freeze("");
    start_a_stream_of_retries(guards).await;
    store.thaw(SECOND * 19 / 10);
    locks.drain().await;
    for key in keys {
        assert!(store.memory.as_inspect().unwrap().inspect(&key).await.unwrap().is_free());
    }
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn retries_of_a_stuck_key_leave_room_for_those_of_others() {
    let (store, locks) = Store::new(Kind::Skipping, 10);
    let stuck = readers(&locks, "row", 30).await;
    store.freeze("");
    start_a_stream_of_retries(stuck).await;
    // The first attempt times out, and the retry must not wait for the stuck releases to give up.
    let acquiring = timeout(2 * BOUND, locks.lock("free").acquire());
    let (acquired, ()) = tokio::join!(acquiring, async {
        sleep(SECOND).await;
        store.freeze("row");
    });
    acquired.expect("the retry got no slot").unwrap().release().await.unwrap();
}

/// Covers W1.
#[tokio::test(start_paused = true)]
async fn calls_outwait_a_burst_while_the_store_responds() {
    let (store, locks) = Store::new(Kind::Naive, 10);
    let guards = hold(&locks, "k", 2_000, TTL).await;
    store.thaw(10 * LATENCY);
    let mut calls = JoinSet::new();
    for _ in 0..5 {
        calls.spawn(locks.lock("shared").shared().try_acquire());
    }
    sleep(LATENCY).await;
    drop(guards); // four seconds of releases
    calls.spawn(locks.lock("k1999").try_acquire());
    calls.join_all().await.into_iter().for_each(|guard| guard.unwrap().forget());
}
