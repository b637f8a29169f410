//! The holders of a key and their individual leases.

use std::collections::HashSet;
use std::time::Duration;

use lock_core::backend::{Claim, Grant, Mode};
use lock_core::clock::Moment;
use lock_core::{FencingToken, Holder, Metadata, OwnerToken};

/// One holder of a key.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) owner: OwnerToken,
    pub(crate) mode: Mode,
    pub(crate) metadata: Metadata,
    pub(crate) fencing: Option<FencingToken>,
    pub(crate) seat: Option<u32>,
    pub(crate) expires_at: Moment,
}

/// The holders of one key, in the order they were granted it.
#[derive(Debug, Default)]
pub(crate) struct Holders(Vec<Lease>);

impl Lease {
    pub(crate) fn new(claim: &Claim, fencing: Option<FencingToken>, expires_at: Moment) -> Self {
        let owner = *claim.owner_token();
        let metadata = claim.metadata().clone();
        Self { owner, mode: claim.mode(), metadata, fencing, seat: None, expires_at }
    }

    /// Returns the grant to report, which stays the same for as long as the owner holds the key.
    pub(crate) fn grant(&self) -> Grant {
        Grant::new(self.fencing).with_seat(self.seat)
    }

    fn describe(&self, now: Moment) -> Holder {
        Holder::new(self.owner.fingerprint())
            .with_mode(self.mode)
            .with_seat(self.seat)
            .with_metadata(self.metadata.clone())
            .with_remaining(self.expires_at.since(now))
            .with_fencing(self.fencing)
    }
}

impl Holders {
    /// Removes expired holders, and returns whether any remain.
    pub(crate) fn expire(&mut self, now: Moment) -> bool {
        self.0.retain(|lease| now < lease.expires_at);
        !self.0.is_empty()
    }

    /// Finds a claim's lease. An owner that holds the key in a different mode does not hold it for
    /// this claim (guarantee M4).
    pub(crate) fn find(&mut self, claim: &Claim) -> Option<&mut Lease> {
        let held = |lease: &&mut Lease| {
            lease.owner == *claim.owner_token() && lease.mode.is_kind_of(claim.mode())
        };
        self.0.iter_mut().find(held)
    }

    pub(crate) fn remove(&mut self, claim: &Claim) {
        self.0.retain(|lease| lease.owner != *claim.owner_token());
    }

    /// Removes the holder with this fencing token and returns its owner.
    pub(crate) fn remove_by_fencing(&mut self, fencing: FencingToken) -> Option<OwnerToken> {
        let index = self.0.iter().position(|lease| lease.fencing == Some(fencing))?;
        Some(self.0.remove(index).owner)
    }

    pub(crate) fn fits(&self, mode: Mode) -> bool {
        mode.fits(self.0.iter().map(|lease| lease.mode))
    }

    /// Adds a holder. A permit gets the lowest free seat (guarantee P3).
    pub(crate) fn add(&mut self, mut lease: Lease) -> Grant {
        lease.seat = lease.mode.limit().and_then(|limit| {
            let taken: HashSet<_> = self.0.iter().filter_map(|other| other.seat).collect();
            (0..limit.get()).find(|seat| !taken.contains(seat))
        });
        let grant = lease.grant();
        self.0.push(lease);
        grant
    }

    /// Returns how long an unsuccessful claim has to wait at most, assuming no renewals. A permit
    /// waits for the first of the other permits to expire, and any other claim waits for all
    /// holders.
    pub(crate) fn remaining(&self, mode: Mode, now: Moment) -> Option<Duration> {
        let expires_at = self.0.iter().map(|lease| lease.expires_at);
        let permits = self.0.iter().all(|lease| lease.mode.limit().is_some());
        let expires_at =
            if permits && mode.limit().is_some() { expires_at.min() } else { expires_at.max() };
        expires_at.map(|expires_at| expires_at.since(now))
    }

    pub(crate) fn describe(&self, now: Moment) -> Vec<Holder> {
        self.0.iter().map(|lease| lease.describe(now)).collect()
    }
}
