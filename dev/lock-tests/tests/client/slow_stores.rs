//! Renewals that outlast their timeout, on a store that is slow or whose connection has died.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::backend::{
    Attempt, Claim, Grant, ProviderInfo, Release, RenewBatch, Renewal, Ttl, async_trait,
};
use lock_core::registry::{LocksConfig, ProviderRegistry};
use lock_core::{Lock, LockClient, LockGuard, LockProvider, OwnerToken, Result};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(30);

/// A store with a single connection. If that dies, further renewals queue behind the first, and it
/// reconnects only when that one is dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Simple {
    pub(crate) memory: MemoryProvider,
    pub(crate) turn: Arc<tokio::sync::Mutex<()>>,
    is_dead: Arc<AtomicBool>,
    latency: Arc<Mutex<Duration>>,
    /// If set, the store declares a pool, but its connection carries one request at a time.
    pooled: Option<ProviderInfo>,
}

struct Reconnect<'a>(&'a AtomicBool);

impl Drop for Reconnect<'_> {
    fn drop(&mut self) {
        self.0.store(false, SeqCst);
    }
}

impl Simple {
    async fn send<T>(&self, request: impl Future<Output = T>) -> T {
        let turn = self.turn.lock().await;
        if self.is_dead.load(SeqCst) {
            let _on_drop = Reconnect(&self.is_dead);
            std::future::pending::<()>().await;
        }
        let _turn = self.pooled.is_some().then_some(turn);
        let response = request.await;
        let latency = *self.latency.lock().unwrap();
        sleep(latency).await;
        response
    }
}

impl LockProvider for Simple {
    fn info(&self) -> &ProviderInfo {
        self.pooled.as_ref().unwrap_or_else(|| self.memory.info())
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(SimpleLock(self.clone(), self.memory.lock(claim)))
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        Some(self)
    }
}

#[async_trait]
impl RenewBatch for Simple {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        self.send(self.memory.renew_batch(claims)).await
    }
}

#[derive(Debug)]
struct SimpleLock(Simple, Arc<dyn Lock>);

#[async_trait]
impl Lock for SimpleLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.1.try_acquire().await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.0.send(self.1.renew(ttl)).await
    }

    async fn release(&self) -> Result<Release> {
        self.1.release().await
    }
}

fn delayed(latency: Duration) -> (Faults, impl LockProvider) {
    let faults = Faults::new();
    faults.always(Verb::Renew, Fault::DelayAnswer(latency));
    (faults.clone(), faults.around(MemoryProvider::new()))
}

async fn hold(locks: &LockClient, ttl: Duration) -> LockGuard {
    locks.lock("k").ttl(ttl).acquire().await.unwrap()
}

/// Covers G6.
#[tokio::test(start_paused = true)]
async fn lock_is_kept_while_each_renewal_takes_a_third_of_the_ttl() {
    for ttl in [SECOND / 5, 3 * SECOND, TTL, 3 * TTL] {
        let (faults, store) = delayed(ttl / 3);
        let guard = hold(&LockClient::new(store), ttl).await;
        sleep(100 * ttl).await;
        guard.check(Duration::ZERO).unwrap();
        let renewals = faults.count(Verb::Renew);
        // There are 300 intervals, and a store that is known to be slow gets few retries.
        assert!(renewals < 600, "{renewals} renewals in 100 TTLs of {ttl:?}");
    }
}

/// One after another, their renewals would take three times the TTL.
///
/// Covers G6, T3.
#[tokio::test(start_paused = true)]
async fn locks_that_share_a_slow_connection_are_renewed_together() {
    // The owner tokens decide the jitter. With the last three seeds, a renewal becomes due while
    // the only slow one so far has timed out and is lingering.
    for seed in [0, 1, 2, 199, 300, 356] {
        let pooled = Some(MemoryProvider::new().info().clone().with_max_requests(10));
        let store = Simple { pooled, ..Simple::default() };
        let locks = LockClient::new(store.clone());
        let mut guards = Vec::new();
        for key in 0..24 {
            let owner = OwnerToken::from_text(&format!("{seed} {key}"));
            let lock = locks.lock(key.to_string()).owner_token(owner);
            guards.push(lock.acquire().await.unwrap());
            sleep(SECOND / 2).await;
        }
        *store.latency.lock().unwrap() = TTL / 8;
        sleep(10 * TTL).await;
        assert_eq!(guards.iter().filter(|guard| !guard.is_held()).count(), 0, "seed {seed}");
    }
}

/// Covers G6, T3.
#[tokio::test(start_paused = true)]
async fn late_response_to_a_batch_extends_every_lease() {
    let store = Simple::default();
    let locks = LockClient::new(store.clone());
    let mut guards = Vec::new();
    for key in 0..200 {
        guards.push(locks.lock(key.to_string()).acquire().await.unwrap());
    }
    *store.latency.lock().unwrap() = 4 * SECOND;
    sleep(10 * TTL).await;
    assert!(guards.iter().all(|guard| guard.is_held()));
}

/// `detach` drops an unanswered batch, and a short lease has no time left for another slow request.
///
/// Covers G6.
#[tokio::test(start_paused = true)]
async fn detaching_does_not_cost_the_other_locks_of_a_slow_batch() {
    for ttl in [7, 10, 14, 18, 30].map(|seconds| seconds * SECOND) {
        for delay in (0..20).map(|step| ttl * step / 50) {
            let store = Simple::default();
            let locks = LockClient::new(store.clone());
            let mut guards = Vec::new();
            for key in 0..100 {
                guards.push(locks.lock(key.to_string()).ttl(ttl).acquire().await.unwrap());
            }
            sleep(2 * ttl).await;
            *store.latency.lock().unwrap() = (ttl / 3).min(SECOND * 49 / 10);
            sleep(delay).await;

            let detaching: JoinSet<_> = guards.drain(50..).map(LockGuard::detach).collect();
            detaching.join_all().await;
            sleep(2 * ttl).await;
            assert!(guards.iter().all(|guard| guard.is_held()), "TTL {ttl:?}, after {delay:?}");
        }
    }
}

/// Covers G6.
#[tokio::test(start_paused = true)]
async fn detaching_waits_longer_only_for_a_batch_that_a_retry_cannot_replace() {
    let short = 10 * SECOND;
    for (ttl, chosen, is_longer) in
        [(short, None, true), (short, Some(SECOND), false), (TTL, None, false)]
    {
        let store = Simple::default();
        let mut locks = LockClient::builder(store.clone());
        if let Some(timeout) = chosen {
            locks = locks.request_timeout(timeout);
        }
        let locks = locks.build().unwrap();
        let mut guards = Vec::new();
        for key in 0..200 {
            guards.push(locks.lock(key.to_string()).ttl(ttl).acquire().await.unwrap());
        }
        let _connection = store.turn.lock().await;
        sleep(ttl / 3).await;

        let began = Instant::now();
        guards.into_iter().map(LockGuard::detach).collect::<JoinSet<_>>().join_all().await;
        let waited = began.elapsed();
        assert_eq!(waited > chosen.unwrap_or(2 * SECOND), is_longer, "{waited:?} of {ttl:?}");
        assert!(waited <= ttl * 3 / 8, "{waited:?} of {ttl:?}");
    }
}

/// Covers G3, G6.
#[tokio::test(start_paused = true)]
async fn dead_connection_is_dropped_in_time_for_a_retry() {
    for ttl in [SECOND, TTL, 120 * TTL] {
        let store = Simple::default();
        let guard = hold(&LockClient::new(store.clone()), ttl).await;
        store.is_dead.store(true, SeqCst);
        sleep(2 * ttl).await;
        guard.check(Duration::ZERO).unwrap();
    }
}

/// Covers G1, G6.
#[tokio::test(start_paused = true)]
async fn timeout_puts_the_lock_at_risk_until_the_response_arrives() {
    let guard = LockClient::new(delayed(5 * SECOND).1).lock("k").acquire().await.unwrap();
    sleep(10 * SECOND).await;
    assert!(guard.renew().await.unwrap_err().is_unavailable());
    assert_eq!(guard.at_risk().await.unwrap().failures, 1);
    sleep(4 * SECOND).await;
    // The renewal was sent six seconds ago, and answered one second ago.
    assert!(guard.check(23 * SECOND).is_ok() && guard.check(24 * SECOND).is_err());
    assert!(timeout(SECOND, guard.at_risk()).await.is_err());
}

/// Covers G6.
#[tokio::test(start_paused = true)]
async fn timeout_that_the_application_has_set_drops_the_request() {
    let locks = LockClient::builder(delayed(3 * SECOND).1).request_timeout(2 * SECOND);
    let by_client = hold(&locks.build().unwrap(), TTL).await;
    let lock = LockClient::new(delayed(3 * SECOND).1).lock("k");
    let by_lock = lock.renewal_timeout(2 * SECOND).acquire().await.unwrap();
    sleep(TTL).await;
    assert!(!by_client.is_held() && !by_lock.is_held());
}

/// Covers G2, G5.
#[tokio::test(start_paused = true)]
async fn loss_is_final_and_describes_the_failed_renewals() {
    let guard = hold(&LockClient::new(delayed(25 * SECOND).1), TTL).await;
    let cause = guard.lost().await.unwrap().cause().unwrap().to_string();
    let wait = cause.split("the longest wait was ").nth(1).and_then(|rest| rest.split_once("s;"));
    assert!(cause.contains(" renewals failed in "), "{cause}");
    assert!(!cause.ends_with("ms"), "the shortest timeout is misleading: {cause}");
    assert!(wait.is_some_and(|(seconds, _)| seconds.parse::<f64>().unwrap() > 10.0), "{cause}");
    sleep(TTL).await;
    assert!(!guard.is_held());
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}

/// The process that resumes the lock could not allow for that renewal.
///
/// Covers G1.
#[tokio::test(start_paused = true)]
async fn detaching_waits_for_an_overdue_renewal() {
    let guard = LockClient::new(delayed(3 * SECOND).1).lock("k").acquire().await.unwrap();
    sleep(SECOND).await;
    guard.renew().await.unwrap_err();
    let began = Instant::now();
    let _ = guard.detach().await;
    assert_eq!(began.elapsed(), SECOND);
}

#[tokio::test]
async fn request_timeout_can_be_configured() {
    let variables = [("LOCK_A_URL", "memory://"), ("LOCK_A_REQUEST_TIMEOUT", "0s")];
    let config = LocksConfig::from_vars(variables).unwrap();
    let registry = ProviderRegistry::new().register(lock_memory::factory()).unwrap();
    let error = registry.connect_all(&config).await.unwrap_err();
    assert!(error.is_misconfigured() && format!("{error:#}").contains("timeout"), "{error:#}");
}
