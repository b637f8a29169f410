//! Every lock operation as a pure function of the record, the claim and the time.

use std::collections::HashSet;
use std::time::Duration;

use lock_core::__private::too_many_readers;
use lock_core::backend::{
    Attempt, Busy, Claim, Grant, Limit, Mode, Release, Renewal, Transfer, Ttl,
};
use lock_core::{Error, ErrorKind, FencingToken, Holder, Metadata, Occupancy, Result};

use crate::contract::limits::Limits;
use crate::contract::time::{Time, micros};
use crate::record::Record;
use crate::record::lease::Lease;
use crate::record::wait_queue::{ABANDONED_AFTER, Place};

/// How far a fencing floor may be ahead of the wall clock, in microseconds. Larger floors are
/// ignored.
const MAX_FLOOR_LEAD: u64 = 1_000_000;

/// An operation's result, and whether the record must be written for it to hold.
#[derive(Debug)]
pub(crate) struct Step<T> {
    pub(crate) result: T,
    pub(crate) writes: bool,
}

/// The options of an attempt.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Request {
    /// The smallest fencing token for a new grant.
    pub(crate) floor: u64,
    /// The number of the claim's provider, if it joins the queue of a held key.
    pub(crate) queues_as: Option<u32>,
}

impl Record {
    /// Moves the record into the current era, and removes whatever has expired.
    ///
    /// Returns whether anything came from another era. That must be written, because the next
    /// reader could otherwise restart it again, or revive it after the wall clock was set back.
    pub(crate) fn advance(&mut self, time: &Time) -> bool {
        let mut moved = false;
        if self.era != time.era() {
            moved = !(self.holders.is_empty() && self.undone.is_empty());
            // Carry over the time that is left. If the old clock is unknown, the TTL starts again.
            let old_clock = self.clock(time);
            let convert = |ends: u64, ttl: u64| match old_clock {
                Some(now) if ends.saturating_add(micros(time.error())) <= now => 0,
                Some(now) => time.expiry(ends.saturating_sub(now)),
                None => time.expiry(ttl),
            };

            for lease in &mut self.holders {
                lease.ends = convert(lease.ends, lease.ttl);
            }
            for ends in self.undone.values_mut() {
                *ends = convert(*ends, micros(Release::TOMBSTONE));
            }
            self.era = time.era().to_owned();
        }

        let now = micros(time.lease());
        let expired = self.holders.extract_if(.., |lease| lease.ends <= now);
        let lapsed: Vec<_> = expired.filter_map(|lease| lease.offered).collect();
        self.undone.retain(|_, ends| now < *ends);
        self.queue.advance(&lapsed, |owner| self.undone.contains_key(owner), time);
        moved
    }

    /// Returns whether the head of the queue has had its turn for so long that no waiter can be
    /// alive. Any of them would have written the record, which removes the expired leases.
    fn is_queue_abandoned(&self, limits: Limits, time: &Time) -> bool {
        let Some(head) = self.queue.places().first() else { return false };
        let long_ago = micros(time.lease().saturating_sub(ABANDONED_AFTER + time.error()));
        let recent = self.holders.iter().filter(|lease| lease.ends > long_ago);
        self.era == time.era()
            && self.holders.iter().any(|lease| lease.ends <= long_ago)
            && head.mode().fits(recent.map(Lease::mode))
            // A lease that was ended by hand can have any expiry time.
            && head.last_seen(limits, time) <= long_ago
    }

    /// Finds a claim's lease. A lease that the same owner holds in another mode does not count
    /// (guarantee M4).
    fn position(&self, claim: &Claim) -> Option<usize> {
        let owner = claim.owner_token().expose();
        self.holders
            .iter()
            .position(|lease| lease.owner == owner && lease.mode().is_kind_of(claim.mode()))
    }

    /// Returns when a claim's lease expires, if the record has one.
    pub(crate) fn expiry_of(&self, claim: &Claim) -> Option<u64> {
        self.position(claim).map(|index| self.holders[index].ends)
    }

    /// Finds a claim's lease for its holder, which confirms a grant by the queue.
    fn confirm(&mut self, claim: &Claim) -> Option<&mut Lease> {
        let index = self.position(claim)?;
        let lease = &mut self.holders[index];
        if lease.offered.take().is_some() {
            lease.set_metadata(claim.metadata());
            self.queue.record_confirmation();
        }
        Some(lease)
    }

    /// Removes a claim's lease, and returns whether it had one.
    fn remove(&mut self, claim: &Claim) -> bool {
        self.position(claim).map(|index| self.holders.remove(index)).is_some()
    }

    /// Removes a claim's lease if another library has taken the key since it was granted.
    ///
    /// The leases of other holders stay until they expire, because those may not know yet.
    fn forfeit(&mut self, claim: &Claim) -> bool {
        self.foreign.is_some() && self.remove(claim)
    }

    /// Returns whether a claim in this mode can be granted alongside the holders.
    pub(crate) fn fits(&self, mode: Mode, time: &Time) -> bool {
        self.foreign_expiry(time).is_none() && mode.fits(self.holders.iter().map(Lease::mode))
    }

    /// Returns the head of the queue, if it can be granted the key.
    pub(crate) fn next_waiter(&self, max_holders: Limit, time: &Time) -> Option<&Place> {
        let has_room = self.holders.len() < max_holders.get() as usize;
        self.queue.places().first().filter(|head| has_room && self.fits(head.mode(), time))
    }

    /// Grants the key to the waiters at the head of the queue, and returns whether there were any.
    /// Stops at the first that does not fit or is `asking`.
    fn serve(&mut self, asking: Option<&str>, max_holders: Limit, time: &Time) -> bool {
        let before = self.holders.len();
        while self.next_waiter(max_holders, time).is_some_and(|head| Some(&*head.owner) != asking) {
            let lease = self.queue.offer(time);
            self.add(lease, 0, time);
        }
        self.holders.len() > before
    }

    /// Adds a holder, with the next fencing token and the lowest free seat.
    fn add(&mut self, mut lease: Lease, floor: u64, time: &Time) -> Grant {
        let day = micros(time.day());
        let floor = if floor > day.saturating_add(MAX_FLOOR_LEAD) { 0 } else { floor };
        self.fencing = day.max(floor).max(self.fencing + 1);
        lease.fencing = self.fencing;
        lease.seat = lease.mode().limit().and_then(|limit| {
            let taken: HashSet<_> = self.holders.iter().filter_map(|other| other.seat).collect();
            (0..limit.get()).find(|seat| !taken.contains(seat))
        });
        let grant = lease.grant();
        self.holders.push(lease);
        grant
    }

    /// Tries to acquire the key.
    pub(crate) fn attempt(
        &mut self,
        claim: &Claim,
        request: Request,
        limits: Limits,
        time: &Time,
    ) -> Result<Step<Attempt>> {
        let max_holders = limits.holders();
        let owner = claim.owner_token().expose();
        if self.is_queue_abandoned(limits, time) && !self.queue.contains(owner) {
            self.queue.clear();
        }

        let mut writes = self.advance(time);
        if self.undone.contains_key(owner) {
            return Ok(Step { result: Attempt::Undone, writes });
        }

        writes |= self.forfeit(claim);
        // No waiter joins the queue, because each write would make the foreign holder's next
        // renewal fail.
        if let Some(ends) = self.foreign_expiry(time) {
            let busy = Busy::new(ends.map(|ends| time.until(ends))).contested(true);
            return Ok(Step { result: Attempt::Held(busy), writes });
        }

        writes |= self.serve(Some(owner), max_holders, time);
        let ttl = micros(claim.ttl().as_duration());
        let ends = time.expiry(ttl);

        // The owner may hold the key already, through an earlier attempt or a grant by the queue.
        if let Some(lease) = self.confirm(claim) {
            lease.ttl = ttl;
            lease.ends = lease.ends.max(ends);
            return Ok(Step { result: Attempt::Granted(lease.grant()), writes: true });
        }

        // The claim has to wait if another waiter is ahead of it, or if the holders leave no room.
        let is_next = self.queue.places().first().is_none_or(|head| head.owner == owner);
        if !(is_next && self.fits(claim.mode(), time)) {
            // An owner that the application supplied may join even a closed queue, because it
            // writes a tombstone when it leaves, whether it has joined or not.
            if let Some(client) = request.queues_as
                && (!claim.has_new_owner() || self.takes_waiters(limits, time))
            {
                writes |= self.queue.join(claim, client, limits, time)?;
            }
            return Ok(Step { result: Attempt::held(self.remaining(claim.mode(), time)), writes });
        }

        if self.holders.len() >= max_holders.get() as usize {
            let message =
                format!("the key already has {max_holders} readers, which is this store's limit");
            return Err(too_many_readers(Error::new(ErrorKind::Unsupported, message)));
        }

        let mut lease = Lease::new(owner.to_owned(), claim.mode().try_into()?, ttl, ends);
        lease.set_metadata(claim.metadata());
        let grant = self.add(lease, request.floor, time);
        self.queue.leave(owner);
        self.queue.record_confirmation();
        self.serve(None, max_holders, time);
        Ok(Step { result: Attempt::Granted(grant), writes: true })
    }

    /// Returns the longest that a rejected claim must wait if no lease is renewed. A permit waits
    /// for the first other permit to expire, and any other claim for all holders.
    fn remaining(&self, mode: Mode, time: &Time) -> Option<Duration> {
        let ends = self.holders.iter().map(|lease| lease.ends);
        let permits = self.holders.iter().all(|lease| lease.mode().limit().is_some());
        let ends = if permits && mode.limit().is_some() { ends.min() } else { ends.max() };
        ends.map(|ends| time.until(ends))
    }

    pub(crate) fn renew(&mut self, claim: &Claim, ttl: Ttl, time: &Time) -> Step<Renewal> {
        let writes = self.advance(time) | self.forfeit(claim);
        match self.confirm(claim) {
            Some(lease) => {
                lease.ttl = micros(ttl.as_duration());
                lease.ends = time.expiry(lease.ttl);
                Step { result: Renewal::Renewed(lease.grant()), writes: true }
            }
            None => Step { result: Renewal::Lost, writes },
        }
    }

    /// Releases the key, or leaves the queue and a tombstone if the claim does not hold it.
    ///
    /// This always writes, even if there was no record, so that an acquisition still in flight
    /// fails its compare-and-swap.
    pub(crate) fn release(
        &mut self,
        claim: &Claim,
        max_holders: Limit,
        time: &Time,
    ) -> Step<Release> {
        self.advance(time);
        self.forfeit(claim);
        let owner = claim.owner_token().expose();
        self.queue.leave(owner);
        let result = if self.remove(claim) {
            Release::Released
        } else {
            self.undone.insert(owner.to_owned(), time.expiry(micros(Release::TOMBSTONE)));
            Release::NotHeld
        };
        self.serve(None, max_holders, time);
        Step { result, writes: true }
    }

    /// Gives a claim's lease to `next`, ahead of the queue. Like a release, this always writes.
    pub(crate) fn hand_over(
        &mut self,
        claim: &Claim,
        next: &Claim,
        max_holders: Limit,
        time: &Time,
    ) -> Result<Step<Transfer>> {
        self.advance(time);
        self.forfeit(claim);
        self.forfeit(next);

        let owner = next.owner_token().expose();
        let was_held = self.position(claim).is_some();
        if claim.owner_token() != next.owner_token() {
            self.remove(claim);
        }

        let ttl = micros(next.ttl().as_duration());
        let ends = time.expiry(ttl);
        let grant = if let Some(lease) = self.confirm(next) {
            // The next owner holds the key already, for example because this request is a repeat.
            lease.ttl = ttl;
            lease.ends = lease.ends.max(ends);
            Some(lease.grant().with_repeated(!was_held))
        } else if !was_held {
            self.release(claim, max_holders, time);
            return Ok(Step { result: Transfer::NotHeld, writes: true });
        } else if self.undone.contains_key(owner) || !self.fits(next.mode(), time) {
            None
        } else {
            let mut lease = Lease::new(owner.to_owned(), next.mode().try_into()?, ttl, ends);
            lease.set_metadata(next.metadata());
            self.queue.leave(owner);
            Some(self.add(lease, 0, time))
        };

        self.serve(None, max_holders, time);
        let others = !self.queue.places().is_empty();
        let result = grant.map_or(Transfer::Refused, |grant| Transfer::Granted { grant, others });
        Ok(Step { result, writes: true })
    }

    /// Revokes the lease with this fencing token, and leaves a tombstone for its owner.
    pub(crate) fn revoke(
        &mut self,
        fencing: FencingToken,
        max_holders: Limit,
        time: &Time,
    ) -> Step<Release> {
        let era_changed = self.advance(time);
        let Some(index) = self.holders.iter().position(|one| one.fencing == fencing.as_u64())
        else {
            return Step { result: Release::NotHeld, writes: era_changed };
        };
        let lease = self.holders.remove(index);
        self.queue.leave(&lease.owner);
        self.undone.insert(lease.owner, time.expiry(micros(Release::TOMBSTONE)));
        self.serve(None, max_holders, time);
        Step { result: Release::Released, writes: true }
    }

    pub(crate) fn raise(
        &mut self,
        claim: &Claim,
        to: FencingToken,
        time: &Time,
    ) -> Step<Option<FencingToken>> {
        let writes = self.advance(time) | self.forfeit(claim);
        let Some(index) = self.position(claim) else { return Step { result: None, writes } };
        let before = self.holders[index].fencing;
        let raised = before.max(to.as_u64());
        self.holders[index].fencing = raised;
        self.fencing = self.fencing.max(raised);
        Step { result: FencingToken::new(raised), writes: writes || raised > before }
    }

    /// Extends the places of the owners that are still waiting, unless another library holds the
    /// key.
    pub(crate) fn keep_places(
        &mut self,
        waiting: &HashSet<String>,
        limits: Limits,
        time: &Time,
    ) -> Step<()> {
        let era_changed = self.advance(time);
        let is_extended = self.foreign_expiry(time).is_none()
            && self.queue.extend(|owner| waiting.contains(owner), limits, time);
        Step { result: (), writes: era_changed || is_extended }
    }

    /// Reports who holds the key. `counts_waiters` is false for a provider whose own waiters do not
    /// queue.
    pub(crate) fn inspect(mut self, counts_waiters: bool, time: &Time) -> Occupancy {
        self.advance(time);
        let describe = |lease: &Lease| {
            Holder::new(lease.fingerprint())
                .with_mode(lease.mode())
                .with_seat(lease.seat)
                .with_metadata(lease.metadata())
                .with_remaining(time.until(lease.ends))
                .with_fencing(FencingToken::new(lease.fencing))
        };
        if let Some((holder, ends)) = self.foreign.as_ref().zip(self.foreign_expiry(time)) {
            let identity = holder.identity.as_bytes();
            let holder = Holder::foreign(identity).with_metadata(Metadata::from_stored(identity));
            return Occupancy::held_by(holder.with_remaining(ends.map(|ends| time.until(ends))));
        }
        let occupancy: Occupancy = self.holders.iter().map(describe).collect();
        occupancy.with_waiting(counts_waiters.then_some(self.queue.places().len()))
    }
}
