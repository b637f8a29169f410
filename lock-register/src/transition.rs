//! Every verb as a pure function of the record, the claim and the time.

use std::collections::HashSet;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Limit, Mode, Release, Renewal, Ttl};
use lock_core::{Error, ErrorKind, FencingToken, Holder, Occupancy, OwnerFingerprint, Result};

use crate::record::{Lease, Record, micros};
use crate::time::Time;

/// How far ahead of the clock a floor may be, in µs. A floor beyond that is ignored.
const FURTHEST_FLOOR: u64 = 1_000_000;

/// Returns when a lease or tombstone that begins now ends, in µs.
fn end(time: &Time, lasts: u64) -> u64 {
    micros(time.lease() + time.error()).saturating_add(lasts)
}

/// The answer of a verb, and whether it takes effect only once the record is written.
#[derive(Debug)]
pub(crate) struct Step<T> {
    pub(crate) answer: T,
    pub(crate) writes: bool,
}

impl Record {
    /// Removes what has ended. If the clock has begun a new era, every lease gets its whole ttl
    /// again. Returns whether it did, because nothing would ever end if that was not written.
    fn advance(&mut self, time: &Time) -> bool {
        let now = micros(time.lease());
        let is_new = self.era != time.era();
        if is_new {
            self.era = time.era().to_owned();
            self.holders.iter_mut().for_each(|lease| lease.ends = end(time, lease.ttl));
            let tombstone = end(time, micros(Release::TOMBSTONE));
            self.undone.values_mut().for_each(|ends| *ends = tombstone);
        }
        self.holders.retain(|lease| now < lease.ends);
        self.undone.retain(|_, ends| now < *ends);
        is_new && !(self.holders.is_empty() && self.undone.is_empty())
    }

    /// Finds the lease of a claim. An owner that holds the key in another mode does not hold it for
    /// this claim (law M4).
    fn find(&mut self, claim: &Claim) -> Option<&mut Lease> {
        let owner = claim.owner_token().expose();
        self.holders
            .iter_mut()
            .find(|lease| lease.owner == owner && lease.mode().is_kind_of(claim.mode()))
    }

    /// Answers an attempt. A new grant gets a fencing token of at least `floor`, and a key has at
    /// most `most` holders.
    pub(crate) fn attempt(
        &mut self,
        claim: &Claim,
        floor: u64,
        most: Limit,
        time: &Time,
    ) -> Result<Step<Attempt>> {
        let begins_era = self.advance(time);
        let owner = claim.owner_token().expose();
        if self.undone.contains_key(owner) {
            return Ok(Step { answer: Attempt::Undone, writes: begins_era });
        }
        let ttl = micros(claim.ttl().as_duration());
        let ends = end(time, ttl);
        if let Some(lease) = self.find(claim) {
            (lease.ttl, lease.ends) = (ttl, lease.ends.max(ends));
            return Ok(Step { answer: Attempt::Granted(lease.grant()), writes: true });
        }
        if !claim.mode().fits(self.holders.iter().map(Lease::mode)) {
            let answer = Attempt::held(self.remaining(claim.mode(), time));
            return Ok(Step { answer, writes: begins_era });
        }
        let most = most.get() as usize;
        if self.holders.len() >= most {
            let message = format!("the key has {most} readers, and this store keeps no more");
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        let mut lease = Lease::new(claim.owner_token(), claim.mode(), claim.metadata())?;
        let day = micros(time.day());
        let floor = if floor > day.saturating_add(FURTHEST_FLOOR) { 0 } else { floor };
        self.fencing = day.max(floor).max(self.fencing + 1);
        (lease.fencing, lease.ttl, lease.ends) = (self.fencing, ttl, ends);
        lease.seat = claim.mode().limit().and_then(|limit| {
            let taken: HashSet<_> = self.holders.iter().filter_map(|other| other.seat).collect();
            (0..limit.get()).find(|seat| !taken.contains(seat))
        });
        let answer = Attempt::Granted(lease.grant());
        self.holders.push(lease);
        Ok(Step { answer, writes: true })
    }

    /// Returns the longest time that a refused claim has to wait if no lease is renewed. A permit
    /// waits for the first of the other permits to end. Every other claim waits for all holders.
    fn remaining(&self, mode: Mode, time: &Time) -> Option<Duration> {
        let ends = self.holders.iter().map(|lease| lease.ends);
        let permits = self.holders.iter().all(|lease| lease.mode().limit().is_some());
        let ends = if permits && mode.limit().is_some() { ends.min() } else { ends.max() };
        ends.map(|ends| Duration::from_micros(ends).saturating_sub(time.lease()))
    }

    pub(crate) fn renew(&mut self, claim: &Claim, ttl: Ttl, time: &Time) -> Step<Renewal> {
        let begins_era = self.advance(time);
        match self.find(claim) {
            Some(lease) => {
                lease.ttl = micros(ttl.as_duration());
                lease.ends = end(time, lease.ttl);
                Step { answer: Renewal::Renewed(lease.grant()), writes: true }
            }
            None => Step { answer: Renewal::Lost, writes: begins_era },
        }
    }

    /// Releases the key, or leaves a tombstone. The record is always written, also if the key had
    /// none: after that, an acquisition that is still on its way finds another version.
    pub(crate) fn release(&mut self, claim: &Claim, time: &Time) -> Step<Release> {
        self.advance(time);
        let owner = claim.owner_token().expose();
        if self.find(claim).is_some() {
            self.holders.retain(|lease| lease.owner != owner);
            return Step { answer: Release::Released, writes: true };
        }
        let ends = end(time, micros(Release::TOMBSTONE));
        self.undone.insert(owner.to_owned(), ends);
        Step { answer: Release::NotHeld, writes: true }
    }

    /// Ends the lease with this fencing token. Its owner gets a tombstone.
    pub(crate) fn revoke(&mut self, fencing: FencingToken, time: &Time) -> Step<Release> {
        let begins_era = self.advance(time);
        let Some(place) = self.holders.iter().position(|one| one.fencing == fencing.as_u64())
        else {
            return Step { answer: Release::NotHeld, writes: begins_era };
        };
        let lease = self.holders.remove(place);
        self.undone.insert(lease.owner, end(time, micros(Release::TOMBSTONE)));
        Step { answer: Release::Released, writes: true }
    }

    pub(crate) fn raise(
        &mut self,
        claim: &Claim,
        to: FencingToken,
        time: &Time,
    ) -> Step<Option<FencingToken>> {
        let begins_era = self.advance(time);
        let Some(lease) = self.find(claim) else {
            return Step { answer: None, writes: begins_era };
        };
        let writes = lease.fencing < to.as_u64();
        lease.fencing = lease.fencing.max(to.as_u64());
        let raised = lease.fencing;
        self.fencing = self.fencing.max(raised);
        Step { answer: FencingToken::new(raised), writes: writes || begins_era }
    }

    /// Reports who holds the key. Leases of another era count as held.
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
