//! The lock operations: read the record, apply a transition, and compare-and-swap the result.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use lock_core::__transport::as_renewal;
use lock_core::backend::{
    Attempt, Claim, Effect, FencingFloor, HandOver, Hints, Mode, ProviderInfo, Queue, Release,
    Renewal, Ttl, check_raise,
};
use lock_core::clock::{Clock, SystemClock};
use lock_core::{Error, ErrorKind, FencingToken, Lock, Result};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::contract::name;
use crate::contract::register::{Change, Found, Register};
use crate::contract::time::Time;
use crate::contract::watch::State;
use crate::ops::pending::{PendingWrite, Swap};
use crate::ops::plan::{Plan, Planned, plan};
use crate::ops::queues::{KeyQueues, QueueMap, Renewing, STALL_TIMEOUT};
use crate::ops::sweeper::Sweeper;
use crate::ops::traces::Traces;
use crate::record::Record;
use crate::record::transition::{Request, Step};
use crate::wait::follower::Following;

/// An operation's priority under contention. Held locks depend on renewals and releases, so
/// acquisitions back off for longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    Renewal,
    /// A release, a raise or a revocation.
    Holder,
    Acquire,
}

impl Priority {
    /// Returns the delay after a lost race, given the number of earlier losses and how long the
    /// attempt took.
    pub(crate) fn backoff(self, races: u32, elapsed: Duration) -> Duration {
        let factor = 2_u32.saturating_pow(races).min(MAX_BACKOFF);
        let one_try = elapsed.max(Duration::from_millis(1));
        let max = match self {
            Self::Acquire => one_try * factor,
            _ if races == 0 => return Duration::ZERO,
            // A longer pause would spend the request's timeout on sleep instead of on tries.
            // Both have the same limit, or releases would crowd out renewals.
            Self::Renewal | Self::Holder => one_try / 2,
        };
        max.mul_f64(fastrand::f64())
    }
}

/// The longest backoff, as a multiple of the time that one attempt takes.
const MAX_BACKOFF: u32 = 32;

/// The state that all locks of one provider share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) keys: QueueMap,
    pub(crate) sweeper: Sweeper,
    pub(crate) following: Following,
    /// Whether any acquisition may have been sent in a batch, and so not by its lock object.
    pub(crate) has_coalesced: AtomicBool,
    /// Marks this provider's places in the queues. A collision only costs some waiters their place.
    pub(crate) client: u32,
    /// The clock that the client measures its leases by.
    pub(crate) clock: Arc<dyn Clock>,
}

impl Shared {
    pub(crate) fn new(info: &ProviderInfo) -> Self {
        let keys = QueueMap::default();
        let sweeper = Sweeper::default();
        let has_coalesced = AtomicBool::new(false);
        let client = getrandom::u32().unwrap_or_else(|_| fastrand::u32(..));
        let clock = info.clock().cloned().unwrap_or_else(|| Arc::new(SystemClock));
        Self { keys, sweeper, following: Following::new(info), has_coalesced, client, clock }
    }
}

/// A claim bound to a register.
pub(crate) struct RegisterLock<R> {
    pub(crate) register: Arc<R>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) claim: Claim,
    pub(crate) name: String,
    pub(crate) queues: Arc<KeyQueues>,
    /// Whether the claim may join the queue in the record.
    pub(crate) has_queue: bool,
    traces: Traces,
    has_attempted: AtomicBool,
    /// The key's count of lost races when the latest attempt began, or `u64::MAX` if it has
    /// finished. The races of the attempts that it waits behind count too.
    races_before: AtomicU64,
    /// Whether the attempt before it was cut short after a lost race.
    was_outraced: AtomicBool,
}

impl<R: Register> RegisterLock<R> {
    pub(crate) fn new(
        register: &Arc<R>,
        shared: &Arc<Shared>,
        claim: Claim,
        has_queue: bool,
    ) -> Self {
        let name = name::of_lock(register, claim.key().as_str());
        let queues = shared.keys.of(&name);
        let register = Arc::clone(register);
        let shared = Arc::clone(shared);
        Self {
            register,
            shared,
            claim,
            name,
            queues,
            has_queue,
            traces: Traces::default(),
            has_attempted: AtomicBool::new(false),
            races_before: AtomicU64::new(u64::MAX),
            was_outraced: AtomicBool::new(false),
        }
    }

    /// Reads the key's record, or returns an empty one if there is none.
    pub(crate) async fn read(&self) -> Result<(Record, Time)> {
        let found = self.register.read(&self.name).await;
        let Found { record, time } =
            found.map_err(|error| error.with_effect(Effect::NotApplied))?;
        Ok((self.decode(record, &time)?, time))
    }

    pub(crate) fn decode(&self, found: State<R::Version>, time: &Time) -> Result<Record> {
        Record::found(&*self.register, self.claim.key(), found.as_ref(), time)
    }

    /// Waits for a turn, and then [applies](Self::apply) a transition.
    pub(crate) async fn step<T: Clone + Send + 'static>(
        &self,
        priority: Priority,
        step: impl Fn(&Claim, &mut Record, &Time) -> Result<Step<T>> + Clone + Send + 'static,
    ) -> Result<T> {
        let queue = match priority {
            Priority::Renewal => &self.queues.renewals,
            Priority::Holder => &self.queues.releases,
            Priority::Acquire => &self.queues.acquisitions,
        };
        let _turn = queue.wait(STALL_TIMEOUT).await;
        self.apply(priority, None, step).await
    }

    /// Applies a transition to the current record, and retries for as long as other writers win.
    ///
    /// The first try uses `remembered` in place of a read, unless it has to lock the record.
    async fn apply<T: Clone + Send + 'static>(
        &self,
        priority: Priority,
        mut remembered: Option<Found<R::Version>>,
        step: impl Fn(&Claim, &mut Record, &Time) -> Result<Step<T>> + Clone + Send + 'static,
    ) -> Result<T> {
        let mut exclusive = match priority {
            // On a slow link, an attempt can time out before its second try.
            Priority::Acquire => self.was_outraced.load(Ordering::Relaxed),
            _ => self.queues.take_exclusive_write(),
        };
        let mut pending = PendingWrite::new();
        let mut races = 0;

        loop {
            let started = Instant::now();
            let since = self.shared.clock.now();
            let renewing = (priority == Priority::Renewal).then(|| Renewing::begin(&self.queues));

            // The store calls `change` with the record that it has read. What the transition
            // decided comes back through the channel.
            let (sender, receiver) = oneshot::channel();
            let mut planned = Planned { receiver, traces: &self.traces };
            let claim = self.claim.clone();
            let step = step.clone();
            let earlier = pending.clone();
            let register = Arc::clone(&self.register);
            let queues = Arc::clone(&self.queues);
            let change = Change::new(move |found| {
                queues.record_read(started.elapsed());
                // Skip the write if the caller was cancelled during the read.
                if sender.is_closed() {
                    return None;
                }
                let decided = plan(&*register, earlier, &claim, priority, found, since, step);
                let (plan, new) = decided.unwrap_or_else(|error| (Plan::Return(Err(error)), None));
                if new.is_some() {
                    queues.last_write.set(None);
                }
                sender.send(plan).ok().and(new)
            });
            let updated = self.update(exclusive, remembered.take(), change).await;

            match (planned.take(), updated) {
                (Some(Plan::Return(result)), _) => return result,
                (Some(Plan::Write { nonce, result, creates, written }), updated) => {
                    let swap = match updated {
                        Ok(true) => Swap::Written,
                        Ok(false) => Swap::Changed,
                        Err(error) if error.effect() == Effect::NotApplied => return Err(error),
                        Err(error) => Swap::Unknown(error.with_effect(Effect::Unknown)),
                    };
                    let is_unknown = matches!(swap, Swap::Unknown(_));
                    pending = PendingWrite::new();
                    if let Some(result) = pending.swapped(nonce, result, swap) {
                        self.queues.last_write.set(written.map(|written| *written));
                        self.queues.record_latency(started.elapsed());
                        self.queues.waiters.changed.notify_waiters();
                        if creates {
                            self.shared.sweeper.record_created(&self.register, &self.name);
                        }
                        return Ok(result);
                    }

                    // The next read may show whether the write took effect.
                    if is_unknown {
                        continue;
                    }
                }
                // The store hit a conflict while locking the record, before it could read it.
                (None, Ok(false)) if exclusive => {}
                // The record could not be read.
                (None, updated) => {
                    let effect =
                        if pending.has_sent() { Effect::Unknown } else { Effect::NotApplied };
                    let error = updated.err().unwrap_or_else(record_not_read);
                    return Err(error.with_effect(effect));
                }
            }

            // Another writer won the race.
            if priority == Priority::Acquire {
                self.queues.races_lost.fetch_add(1, Ordering::Relaxed);
            }
            let has_rival =
                priority != Priority::Acquire && renewing.is_none_or(|one| one.is_alone());
            if has_rival {
                self.queues.mark_contended();
            }

            // A try that locks the record cannot lose, so a distant client need not wait for it.
            exclusive = has_rival || priority == Priority::Acquire || races > 0;
            if races > 0 || !self.register.limits().has_record_locks() {
                sleep(priority.backoff(races, started.elapsed())).await;
            }
            races += 1;
        }
    }

    /// Makes one try at changing the record.
    async fn update(
        &self,
        exclusive: bool,
        remembered: Option<Found<R::Version>>,
        change: Change<R::Version>,
    ) -> Result<bool> {
        if exclusive {
            return self.register.update_exclusive(&self.name, change).await;
        }
        let Some(found) = remembered else { return self.register.update(&self.name, change).await };
        match change.apply(found) {
            (version, Some(new)) => {
                self.register.swap(&self.name, version.as_ref(), new.as_write()).await
            }
            (_, None) => Ok(true),
        }
    }

    /// Revokes the grant with this fencing token, regardless of its owner.
    pub(crate) async fn revoke(&self, fencing: FencingToken) -> Result<Release> {
        let max_holders = self.register.limits().holders();
        self.step(Priority::Holder, move |_, record, time| {
            Ok(record.revoke(fencing, max_holders, time))
        })
        .await
    }

    pub(crate) async fn attempt(&self, request: Request) -> Result<Attempt> {
        // While the store is throttling this client, only a claim's first attempt is sent.
        let pause = self.register.throttled_for();
        if self.has_attempted.swap(true, Ordering::Relaxed) && !pause.is_zero() {
            // A subscriber has found the key held, and an error would end its wait.
            if self.queues.waiters.is_subscribed(self.claim.owner_token()) {
                return Ok(Attempt::held(pause));
            }
            throttled(pause)?;
        }

        // Start counting this attempt's lost races, for `has_met_rival`.
        self.was_outraced.store(self.has_met_rival(), Ordering::Relaxed);
        let races = self.queues.races_lost.load(Ordering::Relaxed);
        self.races_before.store(races, Ordering::Relaxed);
        // To the caller, the batch and this request are one attempt.
        if self.queues.lost_in_batch.swap(false, Ordering::Relaxed) {
            self.queues.races_lost.fetch_add(1, Ordering::Relaxed);
        }

        let max_holders = self.register.limits().holders();
        let _attempting = self.traces.begin_attempt();
        let attempt = self.step(Priority::Acquire, move |claim, record, time| {
            record.attempt(claim, request, max_holders, time)
        });
        let attempt =
            attempt.await.map_err(|error| error.with_store_pause(self.register.throttled_for()))?;

        self.races_before.store(u64::MAX, Ordering::Relaxed);
        if matches!(attempt, Attempt::Granted(_)) {
            self.traces.record_grant();
            self.stop_waiting();
        }
        Ok(attempt)
    }
}

/// Fails without a request if the store has asked for a pause.
fn throttled(pause: Duration) -> Result<()> {
    if pause.is_zero() {
        return Ok(());
    }
    let message = format!("the store is throttling this client for another {pause:.1?}");
    let error = Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied);
    Err(error.with_store_pause(pause))
}

fn record_not_read() -> Error {
    Error::new(ErrorKind::Unavailable, "the store returned without reading the record")
}

#[async_trait]
impl<R: Register> Lock for RegisterLock<R> {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.attempt(Request::default()).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        let mut is_retry = false;
        loop {
            let stall_timeout = self.queues.renewal_stall_timeout(ttl);
            // Concurrent renewals of one key share a write, which their leader makes.
            let member = self.queues.combiner.join(self.claim.clone(), ttl);
            if member.is_leader() {
                let _turn = self.queues.renewals.wait(stall_timeout).await;
                let group = member.close();
                let renew = move |_: &_, record: &mut _, time: &_| Ok(group.renew(record, time));
                member.deliver(&as_renewal(self.apply(Priority::Renewal, None, renew)).await);
            }

            // The leader needs time both to get its turn and to write.
            match member.result(2 * stall_timeout).await {
                // An earlier leader's write may have included this renewal.
                Some(Err(error)) if is_retry => return Err(error.with_effect(Effect::Unknown)),
                Some(result) => return result,
                None => is_retry = true,
            }
        }
    }

    async fn release(&self) -> Result<Release> {
        self.stop_waiting();

        // There is nothing to release if no attempt has written. This object has seen all attempts
        // of a generated owner, except that the first of an exclusive claim may have been in a
        // batch.
        let may_be_batched = self.claim.mode() == Mode::Exclusive
            && self.shared.has_coalesced.load(Ordering::SeqCst);
        if self.claim.has_new_owner() && self.traces.has_only_read() && !may_be_batched {
            return Ok(Release::NotHeld);
        }

        // The retries of a waiter's undo count as waiting.
        if self.traces.repeats_undo() && self.claim.has_new_owner() {
            throttled(self.register.throttled_for())?;
        }

        let max_holders = self.register.limits().holders();
        let turn = self.queues.releases.wait(STALL_TIMEOUT).await;
        let now = self.shared.clock.now();
        let remembered = self.queues.last_write.take(&*self.register, &self.claim, now);
        // A waiter that has joined the queue would make the swap fail, and delay its own turn.
        let remembered = remembered.filter(|_| !self.has_queue);

        let found_held = Arc::new(AtomicBool::new(false));
        let has_seen = Arc::clone(&found_held);
        let release = self.apply(Priority::Holder, remembered, move |claim, record, time| {
            let step = record.release(claim, max_holders, time);
            has_seen.fetch_or(step.result != Release::NotHeld, Ordering::Relaxed);
            Ok(step)
        });
        let released = release.await.map_err(|error| match found_held.load(Ordering::Relaxed) {
            true => error,
            // At most a tombstone was written, which must not excuse the loss (guarantee G4).
            false => error.with_effect(Effect::NotApplied),
        })?;

        drop(turn);
        self.shared.sweeper.after_release().await;
        Ok(released)
    }

    fn has_met_rival(&self) -> bool {
        self.queues.races_lost.load(Ordering::Relaxed) > self.races_before.load(Ordering::Relaxed)
    }

    fn as_hints(&self) -> Option<&dyn Hints> {
        (self.has_queue || self.register.as_watch().is_some()).then_some(self)
    }

    fn as_queue(&self) -> Option<&dyn Queue> {
        self.has_queue.then_some(self)
    }

    fn as_hand_over(&self) -> Option<&dyn HandOver> {
        Some(self)
    }

    fn as_fencing_floor(&self) -> Option<&dyn FencingFloor> {
        Some(self)
    }
}

#[async_trait]
impl<R: Register> FencingFloor for RegisterLock<R> {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        self.attempt(Request { floor: floor.as_u64(), queues_as: None }).await
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        check_raise(to)?;
        self.step(Priority::Holder, move |claim, record, time| Ok(record.raise(claim, to, time)))
            .await
    }
}

impl<R> fmt::Debug for RegisterLock<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RegisterLock").field(&self.claim).finish()
    }
}
