//! A memory store as a server, and a provider that sends each operation to it over a link.

use std::collections::HashSet;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use lock_core::backend::{
    Attempt, Batch, BatchOperation, BatchResponse, Claim, FencingFloor, Grant, HandOver, Hints,
    Inspect, ProviderInfo, Queue, Release, RenewBatch, Renewal, Revoke, Signal, SignalSender,
    Subscription, Transfer, Ttl, ValueWrite, Values, async_trait,
};
use lock_core::clock::{Clock, Moment, Sleep};
use lock_core::{
    FencedValue, FencingToken, Lock, LockKey, LockProvider, Occupancy, OwnerToken, Result,
    ValueSnapshot, ValueVersion,
};
use lock_memory::MemoryProvider;
use lock_quorum::NodeBatch;
use tokio::time::{Instant, timeout};

use super::{Quiet, at_once};
use crate::keys::Keys;
use crate::network::Link;
use crate::scenario::Features;
use crate::world::{START, date};

/// How long a server takes to notice that a subscriber has gone.
const NOTICE: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Server {
    clock: ServerClock,
    store: Mutex<MemoryProvider>,
    /// The owners that the queue has granted a key, and that have not responded yet.
    offered: Mutex<HashSet<OwnerToken>>,
}

/// Counts from the Unix epoch, so that tokens look like those of a real server.
#[derive(Clone, Copy, Debug)]
struct ServerClock {
    start: Instant,
    skew: Duration,
}

impl Clock for ServerClock {
    fn now(&self) -> Moment {
        Moment::from_start(START + self.skew + self.start.elapsed())
    }

    fn sleep_until(&self, _: Moment) -> Sleep {
        panic!("a memory store never sleeps")
    }

    fn wall_time(&self) -> SystemTime {
        date(self.skew + self.start.elapsed())
    }
}

impl Server {
    pub(super) fn new(skew: Duration) -> Self {
        let clock = ServerClock { start: Instant::now(), skew };
        let store = Mutex::new(MemoryProvider::builder().clock(clock).build());
        Self { clock, store, offered: Mutex::default() }
    }

    pub(super) fn wipe(&self) {
        *self.store.lock().unwrap() = MemoryProvider::builder().clock(self.clock).build();
    }

    pub(super) fn inspect(&self, key: &LockKey) -> Occupancy {
        at_once(self.store.lock().unwrap().inspect(key))
    }
}

fn store(link: &Link) -> MemoryProvider {
    link.node().memory().store.lock().unwrap().clone()
}

fn describe(claim: &Claim) -> String {
    format!("{} as {:.6}", claim.key(), claim.owner_token().fingerprint().to_string())
}

#[derive(Debug)]
pub(super) struct Remote {
    link: Arc<Link>,
    features: Features,
    info: ProviderInfo,
    /// The owners that never got the response to their last attempt.
    in_doubt: Arc<Mutex<HashSet<OwnerToken>>>,
}

impl Remote {
    pub(super) fn new(link: Arc<Link>, features: Features, info: ProviderInfo) -> Self {
        let info = info.with_fencing(true).with_metadata(true).with_server_clock(true);
        let info = info.with_shared_locks(true).with_semaphores(true).with_concurrent_permits();
        Self { link, features, info, in_doubt: Arc::default() }
    }
}

impl LockProvider for Remote {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        let link = Arc::clone(&self.link);
        let in_doubt = Arc::clone(&self.in_doubt);
        Arc::new(RemoteLock { link, claim, features: self.features, in_doubt })
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        Some(self)
    }

    fn as_revoke(&self) -> Option<&dyn Revoke> {
        Some(self)
    }

    fn as_values(&self) -> Option<&dyn Values> {
        self.features.values.then_some(self)
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        self.features.renew_batch.then_some(self)
    }

    fn as_batch(&self) -> Option<&dyn Batch> {
        self.features.batch.then_some(self)
    }
}

#[async_trait]
impl Inspect for Remote {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        let owned = key.clone();
        let apply = move |link: &Link| Quiet(at_once(store(link).inspect(&owned)));
        Ok(self.link.call(Keys::of(key.as_str()), || format!("inspect {key}"), apply).await?.0)
    }
}

#[async_trait]
impl Revoke for Remote {
    async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
        let owned = key.clone();
        let apply = move |link: &Link| at_once(store(link).revoke(&owned, fencing));
        self.link.call(Keys::of(key.as_str()), || format!("revoke {key}"), apply).await
    }
}

#[async_trait]
impl Values for Remote {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        let owned = key.clone();
        let apply = move |link: &Link| Quiet(at_once(store(link).read_value(&owned)));
        Ok(self
            .link
            .call(Keys::of(key.as_str()), || format!("read the value of {key}"), apply)
            .await?
            .0)
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<ValueWrite> {
        let owned = key.clone();
        let new = new.clone();
        let apply = move |link: &Link| at_once(store(link).swap_value(&owned, expected, &new, ttl));
        self.link.call(Keys::of(key.as_str()), || format!("write the value of {key}"), apply).await
    }
}

#[async_trait]
impl RenewBatch for Remote {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        self.link.world().count("batch of renewals");
        let label = || format!("renew {:?}", claims.iter().map(describe).collect::<Vec<_>>());
        let owned = claims.to_vec();
        let keys = Keys::of_all(claims.iter().map(|claim| claim.key().as_str()));
        self.link.call(keys, label, move |link| at_once(store(link).renew_batch(&owned))).await
    }
}

#[async_trait]
impl Batch for Remote {
    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        self.link.world().count("coalesced batch");
        let owned = batch.to_vec();
        let skips = self.features.skips;
        let apply = move |link: &Link| {
            let store = store(link);
            let apply_one = |one: &BatchOperation| {
                let is_skipped = skips && store.waiters(one.claim().key()) > 0;
                let apply = || at_once(store.apply_batch(std::slice::from_ref(one)))[0];
                let response = if is_skipped { None } else { apply() };
                response.or_else(|| {
                    link.world().count("skipped batch member");
                    None
                })
            };
            owned.iter().map(apply_one).collect()
        };
        self.link.call(keys_of(batch), || describe_batch(batch), apply).await
    }
}

#[async_trait]
impl NodeBatch for Remote {
    async fn apply_batch_above(
        &self,
        batch: &[BatchOperation],
        floor: Option<FencingToken>,
    ) -> Result<Vec<Option<BatchResponse>>> {
        self.link.world().count("batch on a quorum's node");
        let owned = batch.to_vec();
        let floor = floor.expect("these nodes have fencing tokens");
        let apply = move |link: &Link| {
            let store = store(link);
            let apply_one = |one: &BatchOperation| {
                let BatchOperation::Acquire(claim) = one else {
                    return at_once(store.apply_batch(std::slice::from_ref(one)))[0];
                };
                // Like Redis, skip an owner that holds the key already.
                let occupancy = at_once(store.inspect(claim.key()));
                let owner = claim.owner_token();
                if occupancy.holders().iter().any(|holder| holder.owner() == owner.fingerprint()) {
                    return None;
                }
                let lock = store.lock(claim.clone());
                match at_once(lock.as_fencing_floor().unwrap().try_acquire_above(floor)) {
                    Attempt::Granted(grant) => Some(BatchResponse::Granted(grant)),
                    Attempt::Held(busy) => Some(BatchResponse::Held(busy)),
                    Attempt::Undone => None,
                }
            };
            owned.iter().map(apply_one).collect()
        };
        self.link.call(keys_of(batch), || describe_batch(batch), apply).await
    }
}

fn keys_of(batch: &[BatchOperation]) -> Keys {
    Keys::of_all(batch.iter().map(|one| one.claim().key().as_str()))
}

fn describe_batch(batch: &[BatchOperation]) -> String {
    let name = |one: &BatchOperation| match one {
        BatchOperation::Acquire(claim) => format!("acquire {}", describe(claim)),
        BatchOperation::Release(claim) => format!("release {}", describe(claim)),
    };
    format!("{:?}", batch.iter().map(name).collect::<Vec<_>>())
}

#[derive(Debug)]
struct RemoteLock {
    link: Arc<Link>,
    claim: Claim,
    features: Features,
    in_doubt: Arc<Mutex<HashSet<OwnerToken>>>,
}

impl RemoteLock {
    async fn call<T: Debug + Send + 'static>(
        &self,
        verb: &str,
        operation: impl Fn(&dyn Lock) -> T + Send + 'static,
    ) -> Result<T> {
        let keys = Keys::of(self.claim.key().as_str());
        let label = || format!("{verb} {}", describe(&self.claim));
        self.link.call(keys, label, self.on_node(operation)).await
    }

    /// Returns a function that executes an operation for this claim on a link's node.
    fn on_node<T, F: Fn(&dyn Lock) -> T>(&self, operation: F) -> impl Fn(&Link) -> T + use<T, F> {
        let claim = self.claim.clone();
        move |link| {
            link.node().memory().offered.lock().unwrap().remove(claim.owner_token());
            operation(&*store(link).lock(claim.clone()))
        }
    }

    async fn attempt(
        &self,
        verb: &str,
        operation: impl Fn(&dyn Lock) -> Attempt + Send + 'static,
    ) -> Result<Attempt> {
        let owner = *self.claim.owner_token();
        let link = Arc::clone(&self.link);
        self.in_doubt.lock().unwrap().insert(owner);
        let counted = move |lock: &dyn Lock| {
            let attempt = operation(lock);
            if attempt == Attempt::Undone {
                link.world().count("attempt stopped by a tombstone");
            }
            attempt
        };
        let attempt = self.call(verb, counted).await?;
        self.in_doubt.lock().unwrap().remove(&owner);
        Ok(attempt)
    }
}

#[async_trait]
impl Lock for RemoteLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.attempt("acquire", |lock| at_once(lock.try_acquire())).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.call("renew", move |lock| at_once(lock.renew(ttl))).await
    }

    async fn release(&self) -> Result<Release> {
        if self.in_doubt.lock().unwrap().remove(self.claim.owner_token()) {
            self.link.world().count("undo");
        }
        self.call("release", |lock| at_once(lock.release())).await
    }

    fn as_hints(&self) -> Option<&dyn Hints> {
        self.features.hints.then_some(self)
    }

    fn as_queue(&self) -> Option<&dyn Queue> {
        self.features.queue.then_some(self)
    }

    fn as_hand_over(&self) -> Option<&dyn HandOver> {
        self.features.hand_over.then_some(self)
    }

    fn as_fencing_floor(&self) -> Option<&dyn FencingFloor> {
        Some(self)
    }
}

#[async_trait]
impl Hints for RemoteLock {
    async fn subscribe(&self) -> Result<Subscription> {
        let subscribe = |lock: &dyn Lock| at_once(lock.as_hints().unwrap().subscribe());
        let keys = Keys::of(self.claim.key().as_str());
        let label = || format!("subscribe {}", describe(&self.claim));
        let source = self.link.subscribe(keys, label, self.on_node(subscribe)).await?;
        let (sender, subscription) = Subscription::channel();
        tokio::spawn(relay(Arc::clone(&self.link), self.claim.clone(), source, sender));
        Ok(subscription)
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        let listen = |lock: &dyn Lock| at_once(lock.as_hints().unwrap().try_acquire_or_listen());
        self.attempt("acquire or listen", listen).await
    }
}

/// Carries a subscription's signals over the link, until either side or the connection closes.
async fn relay(link: Arc<Link>, claim: Claim, mut source: Subscription, sender: SignalSender) {
    let generation = link.generation();
    let keys = Keys::of(claim.key().as_str());
    while !sender.is_closed() {
        if link.generation() != generation {
            return link.record_closing(keys);
        }
        let signal = match timeout(NOTICE, source.next()).await {
            Ok(Some(signal)) => signal,
            Ok(None) => return,
            Err(_) => continue,
        };
        if signal == Signal::Granted {
            tokio::spawn(count_lapse(Arc::clone(&link), *claim.owner_token()));
        }
        if link.push(keys).await {
            link.log(&describe(&claim), format_args!("gets the signal {signal:?}"));
            sender.send(signal);
        }
    }
}

async fn count_lapse(link: Arc<Link>, owner: OwnerToken) {
    let offered = &link.node().memory().offered;
    offered.lock().unwrap().insert(owner);
    tokio::time::sleep(Signal::CONFIRM_WINDOW).await;
    if offered.lock().unwrap().remove(&owner) {
        link.world().count("lapsed grant");
    }
}

#[async_trait]
impl Queue for RemoteLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        let enqueue = |lock: &dyn Lock| at_once(lock.as_queue().unwrap().try_acquire_or_enqueue());
        self.attempt("acquire or enqueue", enqueue).await
    }
}

#[async_trait]
impl HandOver for RemoteLock {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        self.link.world().count("hand-over");
        let verb = format!("hand {} over from", describe(next));
        let next = next.clone();
        self.call(&verb, move |lock| at_once(lock.as_hand_over().unwrap().hand_over(&next))).await
    }
}

#[async_trait]
impl FencingFloor for RemoteLock {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        let acquire = move |lock: &dyn Lock| {
            at_once(lock.as_fencing_floor().unwrap().try_acquire_above(floor))
        };
        self.attempt("acquire", acquire).await
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        self.link.world().count("raised token");
        self.call("raise", move |lock| at_once(lock.as_fencing_floor().unwrap().raise(to))).await
    }
}
