//! Caps the requests in flight to a provider, and prioritizes the ones that have to wait.
//!
//! Without a cap, a burst of acquisitions would time out waiting for connections, and their undos
//! would keep the backlog long. Renewals go first, then releases, then everything else. One other
//! request still gets through after each round of renewals, or holders could never finish.
//!
//! Requests that hang must not starve the others, so each shard has its own slots. A single key,
//! the retries of failed requests and the renewals of long leases can each use only part of them.
//!
//! A request whose share is used up waits in a separate queue, where it delays no other. A queued
//! request has not been sent, so it needs no undo. It keeps waiting as long as the store responds
//! to the requests ahead of it, and only the time without a response counts towards its timeout.

mod budget;
mod shard;

use std::fmt;
use std::hash::BuildHasher as _;
use std::sync::Mutex;
use std::time::Duration;

use foldhash::HashMap;
use foldhash::fast::RandomState;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;

pub(crate) use self::budget::Budget;
pub(crate) use self::shard::FULL_BATCH;
use self::shard::{Admission, Lane, Position, Request, Shard, SlotId};
use crate::__private::spawn_on;
use crate::clock::{Clock, Moment};
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::mutex;
use crate::value::{LockKey, Ttl};

/// The order in which waiting requests are admitted. Renewals go first, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// A renewal of a lock that will be declared lost at the given time.
    Renewal(Moment),
    /// A release or an undo, which frees a key for others.
    Release,
    Other,
}

/// Describes a request that needs a slot.
#[derive(Clone, Copy)]
pub(crate) struct Demand<'a> {
    pub(crate) priority: Priority,
    /// The request's key, or any of them for a batch.
    pub(crate) key: Option<&'a LockKey>,
    pub(crate) is_batch: bool,
    /// The provider combines it with concurrent requests of the same kind for its key.
    pub(crate) shares_write: bool,
    /// How many acquisitions and releases share the request.
    pub(crate) operations: usize,
    /// A release uses the lane of releases even if it has the priority of a renewal.
    pub(crate) is_release: bool,
    /// The previous try failed.
    pub(crate) is_retry: bool,
    /// When the caller started waiting, if that was before this request.
    pub(crate) since: Option<Moment>,
    /// The TTL of the lock, for a renewal.
    pub(crate) ttl: Option<Ttl>,
}

impl<'a> Demand<'a> {
    pub(crate) fn new(priority: Priority, key: impl Into<Option<&'a LockKey>>) -> Self {
        let is_release = priority == Priority::Release;
        Self {
            priority,
            key: key.into(),
            is_batch: false,
            shares_write: false,
            operations: 1,
            is_release,
            is_retry: false,
            since: None,
            ttl: None,
        }
    }
}

/// Lets other workers run the task that was just woken or spawned.
///
/// That task is in this worker's LIFO slot, where it would be stuck if the caller went on to block.
/// Spawning moves it to a queue that others steal from.
pub(crate) fn share_woken_task() {
    if let Ok(runtime) = Handle::try_current()
        && runtime.runtime_flavor() == RuntimeFlavor::MultiThread
    {
        spawn_on(&runtime, async {});
    }
}

/// Caps the number of requests in flight to each shard of a provider.
pub(crate) struct RequestLimiter {
    max: usize,
    hasher: RandomState,
    shards: Mutex<HashMap<u64, Shard>>,
}

impl RequestLimiter {
    pub(crate) fn new(max: usize) -> Self {
        Self { max: max.max(1), hasher: RandomState::default(), shards: Mutex::default() }
    }

    pub(crate) fn max(&self) -> usize {
        self.max
    }

    /// Takes a slot if one is free, which is the common case, and otherwise joins the queue.
    pub(crate) fn enter<'a>(
        &'a self,
        shard: u64,
        demand: Demand<'_>,
        timeout: Duration,
        clock: &'a dyn Clock,
    ) -> Result<Slot<'a>, Box<QueuedRequest<'a>>> {
        let Demand { priority, is_batch, shares_write, is_retry, since, ttl, .. } = demand;
        let operations =
            if matches!(priority, Priority::Renewal(_)) { 0 } else { demand.operations };
        let lanes = self.lanes(demand);
        let request = Request {
            priority,
            is_batch,
            is_lingering: false,
            sharers: usize::from(shares_write),
            operations,
            lanes,
            timeout,
            ttl,
            since,
            admitted: Moment::NEVER,
        };

        let now = clock.now();
        let is_patient = is_retry || since.is_none() && matches!(priority, Priority::Renewal(_));
        let since = since.unwrap_or(now);
        let caller = Caller { limiter: self, clock, shard, since, is_patient };

        let entered = caller.with_shard(|shard| {
            shard.try_enter(request, now).ok_or_else(|| {
                let (sender, admitted) = oneshot::channel();
                (shard.enqueue(request, sender, now), admitted)
            })
        });
        match entered {
            Ok(admission) => Ok(Slot::new(caller, admission, timeout, now)),
            Err((position, admitted)) => {
                Err(Box::new(QueuedRequest { caller, timeout, position, admitted }))
            }
        }
    }

    /// Takes back a slot that has moved to another task.
    pub(crate) fn restore<'a>(&'a self, moved: MovedSlot, clock: &'a dyn Clock) -> Slot<'a> {
        let MovedSlot { shard, id } = moved;
        let caller = Caller { limiter: self, clock, shard, since: clock.now(), is_patient: true };
        Slot::new(caller, (id, Moment::NEVER), Duration::MAX, caller.since)
    }

    fn lanes(&self, demand: Demand<'_>) -> [Option<Lane>; 3] {
        let key = demand.key.filter(|_| !demand.is_batch).map(|key| self.hasher.hash_one(key));
        let lane = match demand.priority {
            _ if demand.is_release => Lane::Releases,
            Priority::Renewal(_) => Lane::Renewals,
            _ => Lane::Others,
        };
        let ttl = demand.ttl.filter(|_| !demand.is_release);
        let leases = ttl.and_then(|ttl| ttl.as_millis().checked_ilog2()).map(Lane::Leases);
        [key.map(lane), demand.is_retry.then_some(Lane::Retries), leases]
    }
}

impl fmt::Debug for RequestLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestLimiter").field("max", &self.max).finish_non_exhaustive()
    }
}

/// The context that a queued request and its slot share.
#[derive(Clone, Copy)]
struct Caller<'a> {
    limiter: &'a RequestLimiter,
    clock: &'a dyn Clock,
    shard: u64,
    since: Moment,
    /// Retries and background renewals get the whole timeout. After an outage there is a long queue
    /// of them, and if their wait counted, they would all time out and join the queue again.
    is_patient: bool,
}

impl Caller<'_> {
    fn with_shard<T>(self, action: impl FnOnce(&mut Shard) -> T) -> T {
        let mut shards = mutex::lock(&self.limiter.shards);
        action(shards.entry(self.shard).or_insert_with(|| Shard::new(self.limiter.max)))
    }
}

/// A request's position in the queue. Dropping it leaves the queue.
pub(crate) struct QueuedRequest<'a> {
    caller: Caller<'a>,
    timeout: Duration,
    position: Position,
    admitted: oneshot::Receiver<Admission>,
}

impl<'a> QueuedRequest<'a> {
    /// Waits for a slot, for as long as the store keeps responding to the requests ahead.
    ///
    /// # Errors
    ///
    /// Fails once the store has responded to none of them for a whole timeout.
    pub(crate) async fn wait(mut self: Box<Self>) -> Result<Slot<'a>> {
        let Self { caller, timeout, position, .. } = *self;
        let Caller { clock, since, .. } = caller;
        let slot = |admission| Slot::new(caller, admission, timeout, clock.now());
        let is_renewal = matches!(position, (Priority::Renewal(_), _));

        loop {
            let now = clock.now();
            let (last_response, reclaims_at) = caller.with_shard(|shard| {
                shard.admit(now); // slots may have been abandoned
                (shard.last_response(position), shard.reclaims_at().filter(|_| is_renewal))
            });
            if let Ok(admission) = self.admitted.try_recv() {
                return Ok(slot(admission));
            }

            let give_up = last_response.max(since).after(timeout);
            if now >= give_up {
                let message = format!(
                    "the request was not sent, because the backend has not responded to the \
                     earlier ones for {timeout:?}"
                );
                let error = Error::new(ErrorKind::Unavailable, message);
                return Err(error.with_effect(Effect::NotApplied));
            }

            tokio::select! {
                biased;
                Ok(admission) = &mut self.admitted => return Ok(slot(admission)),
                () = clock.sleep_until(reclaims_at.map_or(give_up, |at| at.min(give_up))) => {}
            }
        }
    }
}

impl Drop for QueuedRequest<'_> {
    fn drop(&mut self) {
        self.admitted.close();
        let unused = self.admitted.try_recv();
        let now = self.caller.clock.now();
        self.caller.with_shard(|shard| match unused {
            Ok((id, _)) => {
                let responded = false;
                shard.leave(id, responded, now);
            }
            Err(_) => shard.cancel(self.position),
        });
    }
}

/// The permission to send a request. Dropping it admits the next request.
pub(crate) struct Slot<'a> {
    taken: Option<(Caller<'a>, SlotId)>,
    /// The time for the request, less what it has waited for an unresponsive store.
    pub(crate) budget: Budget,
    last_response: Moment,
    responded: bool,
}

impl<'a> Slot<'a> {
    /// Creates the slot for a provider that does not limit its requests.
    #[inline]
    pub(crate) fn unlimited(timeout: Duration) -> Self {
        let budget = Budget::new(timeout);
        Self { taken: None, budget, last_response: Moment::NEVER, responded: false }
    }

    fn new(caller: Caller<'a>, admission: Admission, timeout: Duration, now: Moment) -> Self {
        let (id, last_response) = admission;
        let silence = now.since(last_response.max(caller.since));
        let waited = if caller.is_patient { Duration::ZERO } else { silence };
        let budget = Budget::new(timeout).after_waiting(waited);
        Self { taken: Some((caller, id)), budget, last_response, responded: false }
    }

    /// Returns when the store last responded to a request that this one had to wait for.
    pub(crate) fn last_response(&self) -> Moment {
        self.last_response
    }

    /// Records how many operations the request turns out to have.
    pub(crate) fn carry(&self, operations: usize) {
        if let Some((caller, id)) = self.taken {
            caller.with_shard(|shard| shard.carry(id, operations));
        }
    }

    /// Returns when the caller started waiting, if the provider limits its requests.
    pub(crate) fn since(&self) -> Option<Moment> {
        self.taken.map(|(caller, _)| caller.since)
    }

    /// Records the request's result. A response shows waiting requests that the store is alive.
    pub(crate) fn record<T>(&mut self, result: &Result<T>) {
        self.responded = !result.as_ref().is_err_and(Error::is_outage);
    }

    /// Keeps the slot for a request that has timed out, and counts it as a retry from now on.
    ///
    /// Returns whether so few others are lingering that it may stay for long.
    pub(crate) fn keep_lingering(&mut self) -> bool {
        let Some((caller, id)) = &mut self.taken else { return true };
        let now = caller.clock.now();
        caller.with_shard(|shard| shard.keep_lingering(id, now))
    }

    /// Prepares to move the slot to another task, which must [restore](RequestLimiter::restore) it.
    pub(crate) fn into_moved(mut self) -> Option<MovedSlot> {
        let (caller, id) = self.taken.take()?;
        Some(MovedSlot { shard: caller.shard, id })
    }
}

/// A slot on its way to another task. If that never runs, the slot is abandoned in time.
pub(crate) struct MovedSlot {
    shard: u64,
    id: SlotId,
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        if let Some((caller, id)) = self.taken {
            let now = caller.clock.now();
            if caller.with_shard(|shard| shard.leave(id, self.responded, now)) {
                share_woken_task();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::shard::{ABANDON_AFTER_TIMEOUTS, LINGERING_TIMEOUT};
    use super::*;
    use crate::clock::TokioClock;

    const LIMIT: Duration = Duration::from_secs(2);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    impl RequestLimiter {
        async fn slot<'a>(
            &'a self,
            priority: Priority,
            timeout: Duration,
            clock: &'a dyn Clock,
        ) -> Result<Slot<'a>> {
            match self.enter(0, Demand::new(priority, None), timeout, clock) {
                Ok(slot) => Ok(slot),
                Err(queued) => queued.wait().await,
            }
        }
    }

    /// Runs requests of 100 ms each through a limiter, and returns the order of admission.
    async fn order(max: usize, requests: &[Priority]) -> Vec<Priority> {
        let limiter = Arc::new(RequestLimiter::new(max));
        let clock = Arc::new(TokioClock::new());
        let order = Arc::new(Mutex::new(Vec::new()));

        let mut tasks = tokio::task::JoinSet::new();
        for priority in requests.iter().copied() {
            let limiter = Arc::clone(&limiter);
            let clock = Arc::clone(&clock);
            let order = Arc::clone(&order);
            tasks.spawn(async move {
                let mut slot = limiter.slot(priority, LIMIT, &*clock).await.unwrap();
                order.lock().unwrap().push(priority);
                tokio::time::sleep(ms(100)).await;
                slot.record(&Ok(()));
            });
        }

        tasks.join_all().await;
        let order = order.lock().unwrap();
        order.clone()
    }

    /// Covers G2.
    #[tokio::test(start_paused = true)]
    async fn admits_most_urgent_renewals_first() {
        use Priority::{Other, Release, Renewal};
        let at = |millis| Renewal(Moment::from_start(ms(millis)));
        let requests = [Other, Other, Release, at(900), at(300), at(600)];
        assert_eq!(order(1, &requests).await, [Other, at(300), at(600), at(900), Release, Other]);
    }

    /// Hanging acquisitions must not delay renewals.
    ///
    /// Covers G2.
    #[tokio::test(start_paused = true)]
    async fn reserves_slots_for_renewals_and_releases() {
        let limiter = RequestLimiter::new(10);
        let clock = TokioClock::new();
        let mut slots = Vec::new();
        for _ in 0..8 {
            slots.push(limiter.slot(Priority::Other, LIMIT, &clock).await.unwrap());
        }
        let began = clock.now();
        let error = limiter.slot(Priority::Other, LIMIT, &clock).await.err().unwrap();
        assert_eq!((error.effect(), clock.now().since(began)), (Effect::NotApplied, LIMIT));
        for _ in 0..2 {
            slots.push(limiter.slot(Priority::Release, LIMIT, &clock).await.unwrap());
        }
        assert_eq!(clock.now().since(began), LIMIT, "they did not wait");
    }

    /// The readers of a key can have different TTLs.
    ///
    /// Covers G3.
    #[tokio::test(start_paused = true)]
    async fn renewal_does_not_wait_for_those_of_longer_leases() {
        let limiter = RequestLimiter::new(10);
        let clock = TokioClock::new();
        let key = LockKey::new("shared").unwrap();
        let renew = |ttl| {
            let demand = Demand::new(Priority::Renewal(Moment::from_start(ms(ttl))), &key);
            let demand = Demand { ttl: Some(Ttl::new(ms(ttl)).unwrap()), ..demand };
            limiter.enter(0, demand, LIMIT, &clock)
        };
        let _unanswered = [renew(5_000).ok().unwrap(), renew(5_000).ok().unwrap()];
        assert!(renew(5_000).is_err(), "the key has used its share");

        let urgent = renew(600).ok().unwrap();
        let next = renew(600).err().unwrap();
        drop(urgent);
        let _next = next.wait().await.unwrap();

        let admitted: Vec<_> = (100..110).rev().map_while(|ttl| renew(ttl).ok()).collect();
        assert_eq!(admitted.len(), 4, "a key can have seven of the ten slots at most");
    }

    /// Covers G3.
    #[tokio::test(start_paused = true)]
    async fn requests_that_share_a_write_share_a_recent_slot_until_the_last_has_left() {
        let limiter = RequestLimiter::new(5); // one slot for each key
        let clock = TokioClock::new();
        let key = LockKey::new("shared").unwrap();
        let demand = Demand { shares_write: true, ..Demand::new(Priority::Other, &key) };
        let enter = || limiter.enter(0, demand, LIMIT, &clock).ok();

        let mut sharers: Vec<_> = (0..100).map_while(|_| enter()).collect();
        assert_eq!(sharers.len(), 64);
        sharers.truncate(1);
        assert!(enter().is_some());

        tokio::time::sleep(LIMIT / 8).await;
        assert!(enter().is_none(), "the write may be hanging");
        sharers.clear();
        assert!(enter().is_some());
    }

    /// Holders could otherwise never finish their work, and would renew for ever.
    #[tokio::test(start_paused = true)]
    async fn renewals_do_not_starve_other_requests() {
        let limiter = RequestLimiter::new(10);
        let clock = TokioClock::new();
        let mut slots = Vec::new();
        for priority in [Priority::Renewal(Moment::NEVER); 8].into_iter().chain([Priority::Other]) {
            slots.push(limiter.slot(priority, LIMIT, &clock).await.unwrap());
        }
        assert!(limiter.slot(Priority::Other, LIMIT, &clock).await.is_err());

        for other in [Priority::Other, Priority::Release] {
            let mut requests = [Priority::Renewal(Moment::NEVER); 100];
            requests[1] = other;
            assert_eq!(order(1, &requests).await[9], other);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_do_not_count_as_lingering_because_of_their_timeout() {
        let limiter = RequestLimiter::new(10);
        let clock = TokioClock::new();
        let mut slots = Vec::new();
        for _ in 0..5 {
            let priority = Priority::Renewal(Moment::NEVER);
            slots.push(limiter.slot(priority, LINGERING_TIMEOUT, &clock).await.unwrap());
        }

        let may_stay: Vec<_> = slots.iter_mut().map(Slot::keep_lingering).collect();
        assert_eq!(may_stay, [true, true, true, true, false]);
    }

    /// A burst of a thousand requests is delayed for as long as necessary, but none fails.
    ///
    /// Covers W1.
    #[tokio::test(start_paused = true)]
    async fn requests_keep_waiting_while_the_provider_responds() {
        assert_eq!(order(2, &[Priority::Other; 1000]).await.len(), 1000);
    }

    /// Covers G5.
    #[tokio::test(start_paused = true)]
    async fn cancelled_requests_leak_no_slot() {
        let limiter = RequestLimiter::new(1);
        let clock = TokioClock::new();
        let slot = limiter.slot(Priority::Other, LIMIT, &clock).await.unwrap();
        let left =
            tokio::time::timeout(ms(10), limiter.slot(Priority::Release, LIMIT, &clock)).await;
        assert!(left.is_err());
        let admitted =
            limiter.enter(0, Demand::new(Priority::Other, None), LIMIT, &clock).err().unwrap();
        drop(slot);
        drop(admitted); // it had been given the slot
        limiter.slot(Priority::Other, ms(1), &clock).await.unwrap();
    }

    /// The requests of a blocked runtime have every slot, and more of them are waiting.
    ///
    /// Covers G3.
    #[tokio::test(start_paused = true)]
    async fn renewal_takes_one_slot_of_requests_that_have_timed_out() {
        for max in [1, 10] {
            let limiter = RequestLimiter::new(max);
            let clock = TokioClock::new();
            let release = || limiter.enter(0, Demand::new(Priority::Release, None), LIMIT, &clock);
            let _unpolled: Vec<_> = (0..max).map(|_| release().ok().unwrap()).collect();
            let mut waiting = release().err().unwrap();

            let began = clock.now();
            tokio::time::sleep(LIMIT / 2).await;
            let _slot =
                limiter.slot(Priority::Renewal(Moment::NEVER), LIMIT, &clock).await.unwrap();
            assert_eq!(clock.now().since(began), LIMIT + LIMIT / 8);
            assert!(waiting.admitted.try_recv().is_err(), "only the renewal gets a slot");
        }
    }

    /// A request whose future is neither polled nor dropped must not block the others forever.
    ///
    /// Covers W2.
    #[tokio::test(start_paused = true)]
    async fn abandoned_request_loses_its_slot() {
        let limiter = RequestLimiter::new(1);
        let clock = TokioClock::new();
        let _abandoned = limiter.slot(Priority::Other, LIMIT, &clock).await.unwrap();
        assert!(limiter.slot(Priority::Other, LIMIT, &clock).await.is_err());
        tokio::time::sleep(LIMIT * (ABANDON_AFTER_TIMEOUTS - 1)).await;
        limiter.slot(Priority::Other, LIMIT, &clock).await.unwrap();
    }
}
