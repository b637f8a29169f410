//! The reference store, in which each operation is a state transition that takes the time as an
//! argument.

use std::time::Duration;

use foldhash::HashMap;
use lock_core::backend::{
    Attempt, BatchOperation, BatchResponse, Claim, Grant, Mode, Release, Renewal, Signal,
    Subscription, Transfer, Ttl,
};
use lock_core::clock::Moment;
use lock_core::{FencingToken, LockKey, Occupancy, OwnerToken};

use crate::holders::{Holders, Lease};
use crate::values::ValueMap;
use crate::waiters::{ReproducibleMap, Waiters, Waiting};

/// Fencing floors more than this far ahead of the clock are ignored.
const MAX_FLOOR_LEAD: Duration = Duration::from_secs(1);

/// The minimum number of entries for a sweep. Below this, it would cost more than it frees.
const MIN_SWEEP_ENTRIES: usize = 1024;

/// The lock semantics as plain code, with no I/O or clock.
#[derive(Debug, Default)]
pub(crate) struct Store {
    /// May contain expired leases until the key is next used or swept.
    holders: HashMap<LockKey, Holders>,
    /// Tombstones: the owners that may not acquire a key, and when that ends.
    tombstones: HashMap<(LockKey, OwnerToken), Moment>,
    waiters: ReproducibleMap<LockKey, Waiters>,
    pub(crate) values: ValueMap,
    fencing: LastFencing,
    /// The entry count that triggers the next sweep.
    sweep_at: usize,
}

/// The last fencing token issued for any key. It never decreases, even when keys are removed.
#[derive(Debug, Default)]
struct LastFencing(u64);

impl LastFencing {
    /// Issues a token of at least `floor`.
    fn next(&mut self, floor: u64, now: Moment) -> Option<FencingToken> {
        // The clock also acts as a floor, so that a new store's tokens exceed those of an earlier
        // one.
        let max_floor = micros(now.after(MAX_FLOOR_LEAD));
        let floor = micros(now).max(if floor > max_floor { 0 } else { floor });
        self.0 = floor.max(self.0 + 1);
        FencingToken::new(self.0)
    }
}

impl Store {
    /// Returns a key's unexpired holders, or `None` if there are none.
    fn live(&mut self, key: &LockKey, now: Moment) -> Option<&mut Holders> {
        let holders = self.holders.get_mut(key)?;
        holders.expire(now).then_some(holders)
    }

    fn live_lease(&mut self, claim: &Claim, now: Moment) -> Option<&mut Lease> {
        self.live(claim.key(), now)?.find(claim)
    }

    /// Returns whether a claim in this mode can be granted alongside the current holders.
    fn fits(&mut self, key: &LockKey, mode: Mode, now: Moment) -> bool {
        self.live(key, now).is_none_or(|holders| holders.fits(mode))
    }

    fn is_undone(&self, claim: &Claim, now: Moment) -> bool {
        // Skip the lookup when the map is empty, to avoid cloning the key.
        !self.tombstones.is_empty()
            && self
                .tombstones
                .get(&(claim.key().clone(), *claim.owner_token()))
                .is_some_and(|until| now < *until)
    }

    /// Handles an attempt. A new grant gets a fencing token of at least `floor`.
    pub(crate) fn attempt(
        &mut self,
        claim: &Claim,
        waiting: Waiting,
        floor: u64,
        now: Moment,
    ) -> Attempt {
        if self.is_undone(claim, now) {
            return Attempt::Undone;
        }

        let key = claim.key();
        let owner = claim.owner_token();
        self.serve(key, Some(owner), now);
        let ttl = claim.ttl().as_duration();
        let holders = self.holders.entry(key.clone()).or_default();
        holders.expire(now);

        // An owner that already holds the key keeps its grant.
        if let Some(lease) = holders.find(claim) {
            lease.expires_at = lease.expires_at.max(now.after(ttl));
            return Attempt::Granted(lease.grant());
        }

        // Do not overtake an earlier waiter that is still at the head because it does not fit yet
        // (guarantee M3).
        let head = self.waiters.get_mut(key).and_then(Waiters::head);
        if head.is_none_or(|head| head == *owner) && holders.fits(claim.mode()) {
            let fencing = self.fencing.next(floor, now);
            let grant = holders.add(Lease::new(claim, fencing, now.after(ttl)));
            self.dequeue(claim);
            self.serve(key, None, now);
            self.sweep_if_due(now);
            return Attempt::Granted(grant);
        }

        if let Some(waiters) = self.waiters.get_mut(key) {
            waiters.enter(owner, waiting);
        }
        Attempt::held(holders.remaining(claim.mode(), now))
    }

    /// Adds a holder and removes it from the queue.
    fn grant(&mut self, claim: &Claim, lasts: Duration, now: Moment) -> Grant {
        self.dequeue(claim);
        let lease = Lease::new(claim, self.fencing.next(0, now), now.after(lasts));
        self.holders.entry(claim.key().clone()).or_default().add(lease)
    }

    fn dequeue(&mut self, claim: &Claim) {
        if let Some(waiters) = self.waiters.get_mut(claim.key()) {
            waiters.leave(claim.owner_token());
        }
    }

    /// Grants the key to the waiters at the head of its queue, each for one confirmation window.
    /// Stops at the first waiter that does not fit or is `asking`.
    fn serve(&mut self, key: &LockKey, asking: Option<&OwnerToken>, now: Moment) {
        while let Some(waiters) = self.waiters.get_mut(key)
            && let Some(head) = waiters.head().filter(|head| asking != Some(head))
            && let Some(mode) = waiters.mode(&head)
            && self.fits(key, mode, now)
            && let Some(waiter) = self.waiters.get_mut(key).and_then(|all| all.leave(&head))
        {
            let window = waiter.claim.ttl().as_duration().min(Signal::CONFIRM_WINDOW);
            self.grant(&waiter.claim, window, now);
            waiter.sender.send(Signal::Granted);
        }
    }

    pub(crate) fn renew(&mut self, claim: &Claim, ttl: Ttl, now: Moment) -> Renewal {
        match self.live_lease(claim, now) {
            Some(lease) => {
                lease.expires_at = now.after(ttl.as_duration());
                Renewal::Renewed(lease.grant())
            }
            None => Renewal::Lost,
        }
    }

    pub(crate) fn raise(
        &mut self,
        claim: &Claim,
        fencing: FencingToken,
        now: Moment,
    ) -> Option<FencingToken> {
        let lease = self.live_lease(claim, now)?;
        lease.fencing = lease.fencing.max(Some(fencing));
        let raised = lease.fencing;
        self.fencing.0 = self.fencing.0.max(raised.map_or(0, FencingToken::as_u64));
        raised
    }

    pub(crate) fn release(&mut self, claim: &Claim, now: Moment) -> Release {
        self.dequeue(claim);
        if let Some(holders) = self.live(claim.key(), now)
            && holders.find(claim).is_some()
        {
            holders.remove(claim);
            self.fill(claim.key(), now);
            return Release::Released;
        }
        self.tombstones
            .insert((claim.key().clone(), *claim.owner_token()), now.after(Release::TOMBSTONE));
        self.fill(claim.key(), now); // it may have been blocking other waiters
        self.sweep_if_due(now);
        Release::NotHeld
    }

    /// Applies one operation of a batch, unless a batch has no response for its outcome.
    pub(crate) fn batched(&mut self, one: &BatchOperation, now: Moment) -> Option<BatchResponse> {
        match one {
            BatchOperation::Acquire(claim) => match self.attempt(claim, Waiting::No, 0, now) {
                Attempt::Granted(grant) => Some(BatchResponse::Granted(grant)),
                Attempt::Held(busy) => Some(BatchResponse::Held(busy)),
                Attempt::Undone => None,
            },
            BatchOperation::Release(claim) => {
                self.live_lease(claim, now)?;
                let _ = self.release(claim, now);
                Some(BatchResponse::Released)
            }
        }
    }

    /// Removes the lease with this fencing token, and gives its owner a tombstone.
    pub(crate) fn revoke(&mut self, key: &LockKey, fencing: FencingToken, now: Moment) -> Release {
        let owner = self.live(key, now).and_then(|holders| holders.remove_by_fencing(fencing));
        let Some(owner) = owner else { return Release::NotHeld };
        self.tombstones.insert((key.clone(), owner), now.after(Release::TOMBSTONE));
        self.fill(key, now);
        Release::Released
    }

    /// Removes a claim's lease, and grants the key to any waiters that now fit.
    fn free(&mut self, claim: &Claim, now: Moment) {
        if let Some(holders) = self.holders.get_mut(claim.key()) {
            holders.remove(claim);
        }
        self.fill(claim.key(), now);
    }

    /// Grants the key to the waiters at the head of its queue that fit. If that empties the queue,
    /// also sends hints to the listeners that fit.
    fn fill(&mut self, key: &LockKey, now: Moment) {
        self.serve(key, None, now);
        if let Some(waiters) = self.waiters.get_mut(key)
            && waiters.head().is_none()
        {
            let holders = self.holders.get(key);
            waiters.notify_listeners(|mode| holders.is_none_or(|holders| holders.fits(mode)));
        }
    }

    pub(crate) fn hand_over(&mut self, claim: &Claim, next: &Claim, now: Moment) -> Transfer {
        let key = claim.key();
        let next_holds = self.live_lease(next, now).is_some();
        if self.live_lease(claim, now).is_none() && !next_holds {
            let _ = self.release(claim, now);
            return Transfer::NotHeld;
        }
        if self.is_undone(next, now) {
            self.free(claim, now);
            return Transfer::Refused;
        }

        // The next owner may hold the key already, for example if this request is a repeat.
        let ttl = next.ttl().as_duration();
        if let Some(lease) = self.live_lease(next, now) {
            lease.expires_at = lease.expires_at.max(now.after(ttl));
            let grant = lease.grant();
            let is_held = self.live_lease(claim, now).is_some();
            if is_held && claim.owner_token() != next.owner_token() {
                self.free(claim, now); // the next owner already has its own permit
            }
            let grant = grant.with_repeated(!is_held);
            return Transfer::Granted { grant, others: self.others_wait(key) };
        }

        if let Some(holders) = self.holders.get_mut(key) {
            holders.remove(claim);
        }
        if !self.fits(key, next.mode(), now) {
            self.fill(key, now);
            return Transfer::Refused; // the limit of `next` is too low
        }

        let grant = self.grant(next, ttl, now);
        self.serve(key, None, now); // the head of the queue may have a higher limit
        Transfer::Granted { grant, others: self.others_wait(key) }
    }

    fn others_wait(&self, key: &LockKey) -> bool {
        self.waiters.get(key).is_some_and(|waiters| waiters.count() > 0)
    }

    pub(crate) fn inspect(&mut self, key: &LockKey, now: Moment) -> Occupancy {
        let waiting = self.waiters(key.as_str());
        let holders = self.live(key, now).map(|holders| holders.describe(now));
        let occupancy: Occupancy = holders.into_iter().flatten().collect();
        occupancy.with_waiting(waiting)
    }

    /// Returns the held keys that start with `prefix`, sorted.
    pub(crate) fn list(&mut self, prefix: &str, now: Moment) -> Vec<(LockKey, Occupancy)> {
        let keys = self.holders.keys().filter(|key| key.as_str().starts_with(prefix));
        let mut keys: Vec<_> = keys.cloned().collect();
        keys.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
        let held = keys.into_iter().map(|key| (key.clone(), self.inspect(&key, now)));
        held.filter(|(_, occupancy)| !occupancy.is_free()).collect()
    }

    /// Opens a subscription. An owner that was already subscribed keeps its position.
    pub(crate) fn subscribe(&mut self, claim: &Claim, now: Moment) -> Subscription {
        let (sender, subscription) = Subscription::channel();
        let waiters = self.waiters.entry(claim.key().clone()).or_default();
        waiters.subscribe(claim, sender);
        self.sweep_if_due(now);
        subscription
    }

    pub(crate) fn waiters(&self, key: &str) -> usize {
        self.waiters.get(key).map_or(0, Waiters::count)
    }

    pub(crate) fn expire_now(&mut self, key: &str) {
        self.holders.remove(key);
    }

    pub(crate) fn take_over(&mut self, claim: &Claim, now: Moment) {
        self.holders.remove(claim.key());
        self.grant(claim, claim.ttl().as_duration(), now);
    }

    pub(crate) fn keys(&self) -> usize {
        self.holders.len() + self.tombstones.len() + self.waiters.len()
    }

    /// Removes expired entries. The threshold doubles, so the amortized cost per entry is constant.
    fn sweep_if_due(&mut self, now: Moment) {
        if self.keys() < self.sweep_at.max(MIN_SWEEP_ENTRIES) {
            return;
        }
        self.holders.retain(|_, holders| holders.expire(now));
        self.tombstones.retain(|_, until| now < *until);
        self.waiters.retain(|_, waiters| waiters.remove_closed());
        self.sweep_at = self.keys() * 2;
    }
}

fn micros(moment: Moment) -> u64 {
    u64::try_from(moment.since_start().as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(key: usize) -> Claim {
        let key = LockKey::new(format!("key-{key}")).unwrap();
        Claim::new(key, OwnerToken::mint().unwrap(), Ttl::MIN)
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_store_closes_subscriptions_in_a_reproducible_order() {
        let claims: Vec<_> = (0..100).map(|n| claim(n % 10)).collect();
        let closing_order = async || {
            let mut store = Store::default();
            let mut listeners = tokio::task::JoinSet::new();
            for (index, claim) in claims.iter().enumerate() {
                let mut subscription = store.subscribe(claim, Moment::default());
                listeners.spawn(async move { (index, subscription.next().await) });
            }

            // The paused clock advances only once every listener is waiting.
            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(store);
            listeners.join_all().await
        };

        assert_eq!(closing_order().await, closing_order().await);
    }

    /// Covers G5.
    #[test]
    fn expired_entries_do_not_accumulate() {
        let mut store = Store::default();
        for n in 0..100_000 {
            let now = Moment::from_start(Duration::from_secs(n as u64 * 60));
            let _ = store.attempt(&claim(n), Waiting::No, 0, now);
            let _ = store.release(&claim(n), now);
            drop(store.subscribe(&claim(n), now));
        }
        assert!(store.keys() <= 2 * MIN_SWEEP_ENTRIES, "{} entries", store.keys());
    }
}
