//! Every lock operation as a pure function of the record, the claim and the time.

use std::collections::HashSet;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Limit, Mode, Release, Renewal, Ttl};
use lock_core::{Error, ErrorKind, FencingToken, Holder, Occupancy, OwnerFingerprint, Result};

use crate::record::{Lease, Record, micros};
use crate::time::Time;

/// How far a fencing floor may be ahead of the wall clock, in microseconds. Larger floors are
/// ignored.
const MAX_FLOOR_LEAD: u64 = 1_000_000;

/// Returns when a lease or tombstone that starts now expires, in microseconds.
fn expiry(time: &Time, duration: u64) -> u64 {
    micros(time.lease() + time.error()).saturating_add(duration)
}

/// An operation's result, and whether the record must be written for it to hold.
#[derive(Debug)]
pub(crate) struct Step<T> {
    pub(crate) result: T,
    pub(crate) writes: bool,
}

impl Record {
    /// Moves the record into the current era, and removes expired leases and tombstones.
    ///
    /// Returns whether any came from another era. That must be written, because the next reader
    /// could otherwise restart them again, or revive them after the wall clock was set back.
    pub(crate) fn advance(&mut self, time: &Time) -> bool {
        let mut moved = false;
        if self.era != time.era() {
            moved = !(self.holders.is_empty() && self.undone.is_empty());
            let old_clock = self.clock(time);
            let convert = |ends: u64, ttl: u64| match old_clock {
                Some(now) if ends.saturating_add(micros(time.error())) <= now => 0,
                Some(now) => expiry(time, ends.saturating_sub(now)),
                None => expiry(time, ttl),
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
        self.holders.retain(|lease| now < lease.ends);
        self.undone.retain(|_, ends| now < *ends);
        moved
    }

    /// Finds a claim's lease. A lease that the same owner holds in another mode does not count
    /// (guarantee M4).
    fn find(&mut self, claim: &Claim) -> Option<&mut Lease> {
        let owner = claim.owner_token().expose();
        self.holders
            .iter_mut()
            .find(|lease| lease.owner == owner && lease.mode().is_kind_of(claim.mode()))
    }

    /// Tries to acquire the key. A new grant gets a fencing token of at least `floor`.
    pub(crate) fn attempt(
        &mut self,
        claim: &Claim,
        floor: u64,
        max_holders: Limit,
        time: &Time,
    ) -> Result<Step<Attempt>> {
        let era_changed = self.advance(time);
        let owner = claim.owner_token().expose();
        if self.undone.contains_key(owner) {
            return Ok(Step { result: Attempt::Undone, writes: era_changed });
        }
        let ttl = micros(claim.ttl().as_duration());
        let ends = expiry(time, ttl);
        if let Some(lease) = self.find(claim) {
            (lease.ttl, lease.ends) = (ttl, lease.ends.max(ends));
            return Ok(Step { result: Attempt::Granted(lease.grant()), writes: true });
        }
        if !claim.mode().fits(self.holders.iter().map(Lease::mode)) {
            let result = Attempt::held(self.remaining(claim.mode(), time));
            return Ok(Step { result, writes: era_changed });
        }
        let max_holders = max_holders.get() as usize;
        if self.holders.len() >= max_holders {
            let message =
                format!("the key already has {max_holders} readers, which is this store's limit");
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        let mut lease = Lease::new(claim.owner_token(), claim.mode(), claim.metadata())?;
        let day = micros(time.day());
        let floor = if floor > day.saturating_add(MAX_FLOOR_LEAD) { 0 } else { floor };
        self.fencing = day.max(floor).max(self.fencing + 1);
        (lease.fencing, lease.ttl, lease.ends) = (self.fencing, ttl, ends);
        lease.seat = claim.mode().limit().and_then(|limit| {
            let taken: HashSet<_> = self.holders.iter().filter_map(|other| other.seat).collect();
            (0..limit.get()).find(|seat| !taken.contains(seat))
        });
        let result = Attempt::Granted(lease.grant());
        self.holders.push(lease);
        Ok(Step { result, writes: true })
    }

    /// Returns the longest that a rejected claim must wait if no lease is renewed. A permit waits
    /// for the first other permit to expire, and any other claim for all holders.
    fn remaining(&self, mode: Mode, time: &Time) -> Option<Duration> {
        let ends = self.holders.iter().map(|lease| lease.ends);
        let permits = self.holders.iter().all(|lease| lease.mode().limit().is_some());
        let ends = if permits && mode.limit().is_some() { ends.min() } else { ends.max() };
        ends.map(|ends| Duration::from_micros(ends).saturating_sub(time.lease()))
    }

    pub(crate) fn renew(&mut self, claim: &Claim, ttl: Ttl, time: &Time) -> Step<Renewal> {
        let era_changed = self.advance(time);
        match self.find(claim) {
            Some(lease) => {
                lease.ttl = micros(ttl.as_duration());
                lease.ends = expiry(time, lease.ttl);
                Step { result: Renewal::Renewed(lease.grant()), writes: true }
            }
            None => Step { result: Renewal::Lost, writes: era_changed },
        }
    }

    /// Releases the key, or leaves a tombstone if the claim does not hold it.
    ///
    /// This always writes, even if there was no record, so that an acquisition still in flight
    /// fails its compare-and-swap.
    pub(crate) fn release(&mut self, claim: &Claim, time: &Time) -> Step<Release> {
        self.advance(time);
        let owner = claim.owner_token().expose();
        if self.find(claim).is_some() {
            self.holders.retain(|lease| lease.owner != owner);
            return Step { result: Release::Released, writes: true };
        }
        let ends = expiry(time, micros(Release::TOMBSTONE));
        self.undone.insert(owner.to_owned(), ends);
        Step { result: Release::NotHeld, writes: true }
    }

    /// Revokes the lease with this fencing token, and leaves a tombstone for its owner.
    pub(crate) fn revoke(&mut self, fencing: FencingToken, time: &Time) -> Step<Release> {
        let era_changed = self.advance(time);
        let Some(index) = self.holders.iter().position(|one| one.fencing == fencing.as_u64())
        else {
            return Step { result: Release::NotHeld, writes: era_changed };
        };
        let lease = self.holders.remove(index);
        self.undone.insert(lease.owner, expiry(time, micros(Release::TOMBSTONE)));
        Step { result: Release::Released, writes: true }
    }

    pub(crate) fn raise(
        &mut self,
        claim: &Claim,
        to: FencingToken,
        time: &Time,
    ) -> Step<Option<FencingToken>> {
        let era_changed = self.advance(time);
        let Some(lease) = self.find(claim) else {
            return Step { result: None, writes: era_changed };
        };
        let writes = lease.fencing < to.as_u64();
        lease.fencing = lease.fencing.max(to.as_u64());
        let raised = lease.fencing;
        self.fencing = self.fencing.max(raised);
        Step { result: FencingToken::new(raised), writes: writes || era_changed }
    }

    /// Reports who holds the key.
    pub(crate) fn inspect(mut self, time: &Time) -> Occupancy {
        self.advance(time);
        let describe = |lease: &Lease| {
            Holder::new(OwnerFingerprint::from_bytes(lease.owner.as_bytes()))
                .with_mode(lease.mode())
                .with_metadata(lease.metadata())
                .with_remaining(Duration::from_micros(lease.ends).saturating_sub(time.lease()))
                .with_fencing(FencingToken::new(lease.fencing))
        };
        self.holders.iter().map(describe).collect()
    }
}
