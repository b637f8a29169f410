//! When a marker is read instead of probed, and how many round trips that saves.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Claim, Inspect, Prefixed, ProviderInfo, async_trait};
use lock_core::{
    Error, ErrorKind, Lock, LockClient, LockKey, LockProvider, Occupancy, Result, forward,
};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_quorum::Quorum;
use lock_recipes::{Once, Run, Skipped};
use tokio::time::{Instant, sleep};

use super::{DAY, SECOND, World, world};

const DONE: Run<()> = Run::Done(());
const DONE_ALREADY: Run<()> = Run::Skipped(Skipped::DoneAlready);

/// A store whose inspections miss every holder, like those of a replica that lags.
#[derive(Debug)]
struct Stale(MemoryProvider, ProviderInfo);

impl Stale {
    fn new() -> Self {
        let store = MemoryProvider::new();
        let info = store.info().clone().with_current_reads(false);
        Self(store, info)
    }
}

impl LockProvider for Stale {
    fn info(&self) -> &ProviderInfo {
        &self.1
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }

    forward!(|this| this.0 => Values);
    forward!(|this| this.0 => intercept Inspect);
}

#[async_trait]
impl Inspect for Stale {
    async fn inspect(&self, _: &LockKey) -> Result<Occupancy> {
        Ok(Occupancy::free())
    }
}

async fn run(once: &Once) -> Run<()> {
    once.run("7", async |_| Ok::<_, Error>(())).await.unwrap()
}

/// Returns the requests and the round trips of a first `Once::run`, and of a first response.
async fn cost(store: impl LockProvider) -> [(usize, u128); 2] {
    const ROUND_TRIP: Duration = Duration::from_millis(20);
    use Verb::{Inspect, ReadValue, Release, TryAcquire, WriteValue};

    let faults = Faults::new();
    let once = Once::new(&LockClient::new(faults.around(store)), "payment", DAY).unwrap();
    let payments = once.clone().with_responses().await.unwrap();
    for verb in [Inspect, ReadValue, Release, TryAcquire, WriteValue] {
        faults.always(verb, Fault::DelayAnswer(ROUND_TRIP));
    }
    let spent_since = |began: Instant| {
        let requests = faults.calls().len();
        faults.forget_calls();
        (requests, began.elapsed().as_millis() / ROUND_TRIP.as_millis())
    };

    faults.forget_calls();
    let began = Instant::now();
    assert_eq!(run(&once).await, DONE);
    let plain = spent_since(began);

    let began = Instant::now();
    let reply = payments.request("8").unscoped().run_json(async |_| Ok::<_, Error>(1)).await;
    assert_eq!(reply.unwrap().into_result(), Ok(1));
    [plain, spent_since(began)]
}

#[tokio::test(start_paused = true)]
async fn first_call_takes_a_round_trip_less_if_reads_are_current() {
    assert_eq!(cost(MemoryProvider::new()).await, [(4, 4), (6, 5)]);
    assert_eq!(cost(Prefixed::new(MemoryProvider::new(), "a/").unwrap()).await, [(4, 4), (6, 5)]);
    assert_eq!(cost(Stale::new()).await, [(5, 5), (7, 6)]);
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn reads_are_not_trusted_unless_they_are_declared_current() {
    assert!(!ProviderInfo::new("mine").has_current_reads());
    let prefixed = Prefixed::new(Stale::new(), "a/").unwrap();
    for locks in [LockClient::new(Stale::new()), LockClient::new(prefixed)] {
        let once = Once::new(&locks, "payment", DAY).unwrap();
        assert_eq!([run(&once).await, run(&once).await], [DONE, DONE_ALREADY]);
    }
}

/// A node that may have lost its markers still takes part in an inspection.
#[tokio::test(start_paused = true)]
async fn quorum_does_not_inherit_current_reads() {
    let nodes = [(); 3].map(|()| MemoryProvider::new());
    assert!(nodes[0].info().has_current_reads());
    assert!(!Quorum::new(nodes).unwrap().info().has_current_reads());
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn marker_is_probed_if_it_cannot_be_read() {
    for kind in [ErrorKind::Denied, ErrorKind::Unsupported, ErrorKind::Unavailable] {
        let World { faults, once, .. } = world().await;
        faults.always(Verb::Inspect, Fault::Fail(Error::new(kind, "no inspection")));
        assert_eq!([run(&once).await, run(&once).await], [DONE, DONE_ALREADY], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn leftover_probe_is_not_taken_for_a_marker() {
    let World { locks, once, .. } = world().await;
    let probe = locks.lock("payment/done/7").shared().ttl(5 * SECOND).no_renewal();
    probe.acquire().await.unwrap().forget();
    assert_eq!([run(&once).await, run(&once).await], [DONE, DONE_ALREADY]);
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn work_is_not_repeated_while_its_marker_waits_behind_a_probe() {
    let World { store, locks, once, .. } = world().await;
    let probe = locks.lock("payment/done/7").shared().ttl(5 * SECOND).no_renewal();
    probe.acquire().await.unwrap().forget();
    let other = Once::new(&LockClient::new(store.clone()), "payment", DAY).unwrap();
    let first = once.run_detailed("7", async |_| Ok::<_, Error>(()));
    let repeat = async {
        sleep(SECOND).await;
        store.expire_now("payment/run/7");
        run(&other).await
    };
    let (first, repeat) = tokio::join!(first, repeat);
    assert!(first.unwrap().output().is_some());
    assert_eq!(repeat, DONE_ALREADY);
}
