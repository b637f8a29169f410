//! Sets that are large enough to try several keys concurrently, in virtual time.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use lock_core::backend::{
    Batch, BatchOperation, BatchResponse, Claim, Grant, ProviderInfo, RenewBatch, Verb, async_trait,
};
use lock_core::{Lock, LockClient, LockProvider, OwnerToken, Result, forward};
use lock_memory::{Fault, Faults, Faulty, MemoryProvider};
use lock_recipes::LockSet;
use tokio::time::{Instant, sleep};

const ROUND_TRIP: Duration = Duration::from_millis(1);

/// A memory store whose acquisitions and releases take a round trip, and are counted.
#[derive(Debug)]
struct Remote {
    store: MemoryProvider,
    singles: Faulty<MemoryProvider>,
    faults: Faults,
    batches: AtomicUsize,
    batched_releases: AtomicUsize,
}

impl Remote {
    fn new() -> Arc<Self> {
        let store = MemoryProvider::new();
        let faults = Faults::new();
        for verb in [Verb::TryAcquire, Verb::Release] {
            faults.always(verb, Fault::DelayAnswer(ROUND_TRIP));
        }
        let singles = faults.around(store.clone());
        let batches = AtomicUsize::new(0);
        let batched_releases = AtomicUsize::new(0);
        Arc::new(Self { store, singles, faults, batches, batched_releases })
    }

    fn client(self: &Arc<Self>) -> LockClient {
        LockClient::new(Arc::clone(self))
    }

    /// Returns a client whose requests are neither delayed nor counted.
    fn bystander(&self) -> LockClient {
        LockClient::new(self.store.clone())
    }

    fn requests(&self) -> usize {
        let singles = self.faults.count(Verb::TryAcquire) + self.faults.count(Verb::Release);
        singles + self.batches.load(Relaxed)
    }
}

impl LockProvider for Remote {
    fn info(&self) -> &ProviderInfo {
        self.store.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.singles.lock(claim)
    }

    forward!(|this| this.store => intercept RenewBatch, Batch);
}

#[async_trait]
impl RenewBatch for Remote {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        self.store.renew_batch(claims).await
    }
}

#[async_trait]
impl Batch for Remote {
    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        let releases = batch.iter().filter(|one| matches!(one, BatchOperation::Release(_)));
        self.batched_releases.fetch_add(releases.count(), Relaxed);
        self.batches.fetch_add(1, Relaxed);
        let responses = self.store.apply_batch(batch).await;
        sleep(ROUND_TRIP).await;
        responses
    }
}

fn key(number: u32) -> String {
    format!("{number:04}")
}

/// Covers S1, T4.
#[tokio::test(start_paused = true)]
async fn two_thousand_free_keys_take_tens_of_round_trips() {
    let remote = Remote::new();
    let began = Instant::now();
    let set = LockSet::new(&remote.client(), (0..2_000).map(key)).acquire().await.unwrap();
    let acquiring = remote.requests();
    assert!(set.leases().iter().map(|one| one.key().to_string()).eq((0..2_000).map(key)));
    set.release().await.unwrap();
    let releasing = remote.requests() - acquiring;
    assert!(acquiring < 100 && releasing < 100, "{acquiring} and {releasing} requests");
    assert!(began.elapsed() < 30 * ROUND_TRIP, "{:?}", began.elapsed());
}

/// Covers S1, S2.
#[tokio::test(start_paused = true)]
async fn waiting_set_holds_exactly_the_earlier_keys() {
    let remote = Remote::new();
    let other = remote.bystander();
    let calls = Arc::new(AtomicUsize::new(0));
    let held = other.lock(key(40)).acquire().await.unwrap();
    let counted = Arc::clone(&calls);
    let set = LockSet::new(&remote.client(), (0..100).map(key)).each(move |lock| {
        counted.fetch_add(1, Relaxed);
        lock.metadata("set")
    });
    let waiting = tokio::spawn(set.acquire());
    sleep(100 * ROUND_TRIP).await;
    for number in 0..100 {
        assert_eq!(other.inspect(key(number)).await.unwrap().is_free(), number > 40, "{number}");
    }
    held.release().await.unwrap();
    let set = waiting.await.unwrap().unwrap();
    assert!(set.leases().iter().map(|one| one.key().to_string()).eq((0..100).map(key)));
    assert!(set.leases().iter().all(|one| one.metadata().unwrap().as_bytes() == b"set"));
    assert_eq!(calls.load(Relaxed), 100);
}

/// Covers S1.
#[tokio::test(start_paused = true)]
async fn large_set_that_times_out_names_the_held_key_and_keeps_none() {
    let remote = Remote::new();
    let other = remote.bystander();
    let _held = other.lock(key(40)).acquire().await.unwrap();
    let set = LockSet::new(&remote.client(), (0..100).map(key)).wait_at_most(100 * ROUND_TRIP);
    let error = set.acquire().await.unwrap_err();
    assert!(error.is_timed_out() && error.key() == Some("0040"), "{error:#}");
    for number in 0..100 {
        assert_eq!(other.inspect(key(number)).await.unwrap().is_free(), number != 40, "{number}");
    }
}

/// Returns a set of six keys whose last key responds only after `delay`. It is tried together with
/// the fifth.
fn set_with_a_slow_key(store: &MemoryProvider, delay: Duration) -> LockSet {
    let faults = Faults::new();
    faults.next(Verb::TryAcquire, 5, Fault::DelayAnswer(ROUND_TRIP));
    faults.always(Verb::TryAcquire, Fault::DelayAnswer(delay));
    LockSet::new(&LockClient::new(faults.around(store.clone())), (0..6).map(key))
}

/// Covers S1, W1.
#[tokio::test(start_paused = true)]
async fn stuck_key_does_not_hold_a_set_for_a_request_timeout() {
    let store = MemoryProvider::new();
    let began = Instant::now();
    let set = set_with_a_slow_key(&store, Duration::from_secs(60)).wait_at_most(100 * ROUND_TRIP);
    let error = set.acquire().await.unwrap_err();
    assert_eq!(error.key(), Some("0005"), "{error:#}");
    assert!(began.elapsed() < LockClient::DEFAULT_REQUEST_TIMEOUT / 2, "{:?}", began.elapsed());
}

/// Covers S1.
#[tokio::test(start_paused = true)]
async fn free_keys_are_acquired_without_any_wait() {
    let remote = Remote::new();
    let set = LockSet::new(&remote.client(), (0..200).map(key)).wait_at_most(Duration::ZERO);
    assert_eq!(set.acquire().await.unwrap().leases().len(), 200);
    assert!(remote.requests() < 50, "{}", remote.requests());
}

/// Covers S3.
#[tokio::test(start_paused = true)]
async fn losing_a_key_during_the_last_attempts_ends_the_set() {
    let store = MemoryProvider::new();
    let set = set_with_a_slow_key(&store, 1_000 * ROUND_TRIP);
    let acquiring = tokio::spawn(set.each(|lock| lock.renew_every(100 * ROUND_TRIP)).acquire());
    sleep(50 * ROUND_TRIP).await;
    store.expire_now(key(4));
    let error = acquiring.await.unwrap().unwrap_err();
    assert!(error.is_lost() && error.to_string().contains("`0004`"), "{error:#}");
}

/// Every sixth key is held until shortly after the set has reached it.
#[tokio::test(start_paused = true)]
async fn conflicts_waste_fewer_grants_than_the_set_has_keys() {
    let remote = Remote::new();
    for number in (5..300).step_by(6) {
        let held = remote.bystander().lock(key(number)).acquire().await.unwrap();
        tokio::spawn(async move {
            sleep(10 * number * ROUND_TRIP).await;
            drop(held);
        });
    }
    let _set = LockSet::new(&remote.client(), (0..300).map(key)).acquire().await.unwrap();
    let wasted = remote.faults.count(Verb::Release) + remote.batched_releases.load(Relaxed);
    assert!((1..300).contains(&wasted), "{wasted} keys were acquired and released again");
}

/// Covers E4.
#[tokio::test(start_paused = true)]
async fn large_set_uses_the_chosen_owner_tokens() {
    let owners: Vec<_> =
        (0..40).map(|n| (n % 3 == 0).then(|| OwnerToken::mint().unwrap())).collect();
    let chosen = owners.clone();
    let next = AtomicUsize::new(0);
    let set =
        LockSet::new(&Remote::new().client(), (0..40).map(key)).each(move |lock| {
            match chosen[next.fetch_add(1, Relaxed)] {
                Some(owner) => lock.owner_token(owner),
                None => lock,
            }
        });
    for (lease, owner) in set.acquire().await.unwrap().leases().iter().zip(owners) {
        assert!(owner.is_none_or(|owner| *lease.owner_token() == owner), "{}", lease.key());
    }
}

/// Overlapping sets compete with a client that locks its keys strictly in order, as the release of
/// 2026-12-25 did. A deadlock or livelock runs into a timeout.
///
/// Covers S2.
#[tokio::test(start_paused = true)]
async fn large_sets_deadlock_neither_with_each_other_nor_with_ordered_lockers() {
    let remote = Remote::new();
    let sets = [(0, 1), (7, 2), (20, 3), (11, 1)].map(async |(first, step)| {
        let set = LockSet::new(&remote.client(), (first..60).step_by(step).map(key));
        for _ in 0..10 {
            set.clone().run(async |_| sleep(ROUND_TRIP).await).await.unwrap();
        }
    });
    let ordered = async {
        let locks = remote.client();
        for round in 0..20 {
            let mut guards = Vec::new();
            for number in (5 + round..60).step_by(4) {
                let lock = locks.lock(key(number));
                guards.push(lock.wait_at_most(Duration::from_secs(30)).acquire().await.unwrap());
            }
        }
    };
    tokio::join!(join_all(sets), ordered);
}
