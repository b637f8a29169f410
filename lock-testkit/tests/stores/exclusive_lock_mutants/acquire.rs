//! Acquisition: granting a key, repeating a grant, and rejecting an attempt.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_core::backend::{Attempt, Signal};
use lock_core::clock::Moment;
use lock_core::{FencingToken, Metadata, Result};

use super::backend::{BuggyLock, Found, Lease, Tables, unavailable};
use super::bug::Bug;
use super::queue::WaitQueue;
use super::verdict::between_steps;

/// The options of an attempt.
#[derive(Clone, Copy, Debug)]
struct Request {
    waits: WaitMode,
    floor: Option<FencingToken>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum WaitMode {
    None,
    Listen,
    Enqueue,
}

impl BuggyLock {
    pub(crate) async fn acquire(
        &self,
        waits: WaitMode,
        floor: Option<FencingToken>,
    ) -> Result<Attempt> {
        if !self.has(Bug::ModesAreIgnored) {
            self.claim.mode().require_exclusive()?;
        }
        let request = Request { waits, floor };
        while self.has(Bug::AcquireWaits)
            && self.find(&self.tables(), &self.row(), false).lease.is_some()
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        if self.has(Bug::SubscriptionsExhaustThePool) && self.open_subscriptions() > 50 {
            return Err(unavailable("every connection is in use"));
        }
        let mut minted = None;
        if self.has(Bug::AcquireMintsFirst) {
            let number = self.mint(&mut self.tables());
            minted = Some(number);
            for _ in 0..number % 7 {
                between_steps().await;
            }
        }
        let mut early = self.find_early(Bug::AcquireChecksFirst).await;
        for part in [Bug::AcquireChecksTombstoneFirst, Bug::AcquireChecksExpiryFirst] {
            early = early.or(self.find_early(part).await);
        }
        let free = self.find(&self.tables(), &self.row(), false).lease.is_none();
        let response = self.attempt(early, minted, request)?;
        if let Attempt::Granted(_) = response {
            self.granted_here.store(true, Ordering::SeqCst);
            if self.has(Bug::AcquireMintsLater) && free {
                between_steps().await;
                let number = self.mint(&mut self.tables());
                return Ok(Attempt::granted(FencingToken::new(number)));
            }
            if self.has(Bug::AcquireSetsTheTtlLater) {
                let expires_at = self.expires_at(self.claim.ttl());
                self.set_expiry(Moment::NEVER);
                between_steps().await;
                self.set_expiry(expires_at);
            }
        }
        Ok(response)
    }

    fn attempt(
        &self,
        early: Option<Found>,
        minted: Option<u64>,
        request: Request,
    ) -> Result<Attempt> {
        let tables = &mut *self.tables();
        let mut found = self.find(tables, &self.row(), self.has(Bug::AcquireIgnoresExpiry));
        // Even a mutant that ignores expiry does so only for the caller's own lease.
        found.lease =
            found.lease.filter(|old| self.now() < old.expires_at || self.is_mine(tables, old));
        let checked_early = early.is_some();
        match early {
            Some(early) if self.has(Bug::AcquireChecksTombstoneFirst) => {
                found.undone = early.undone;
            }
            Some(early) if self.has(Bug::AcquireChecksExpiryFirst) => {
                found.lease = found.lease.filter(|_| early.expired_at.is_none());
            }
            Some(early) => found = early,
            None => {}
        }
        let ignored = match request {
            Request { waits: WaitMode::Enqueue, .. } => self.has(Bug::UndoneMayQueue),
            Request { floor: Some(_), .. } => self.has(Bug::UndoneMayAcquireAboveFloor),
            _ => false,
        };
        if found.undone && !ignored {
            if self.has(Bug::SingleUseTombstone) {
                tables.tombstones.remove(&self.tombstone());
            }
            return Ok(Attempt::Undone);
        }
        if found.lease.is_none() && !checked_early && !self.has(Bug::ExpiryForgetsTheQueue) {
            self.serve(tables, Some(self.owner()));
            let served = self.find(tables, &self.row(), false).lease;
            found.lease = served.filter(|lease| lease.owner != self.owner());
        }
        match found.lease {
            None => Ok(self.grant(tables, found.expired_at, minted, request.floor)),
            Some(lease) if self.is_mine(tables, &lease) => {
                Ok(self.grant_again(tables, &lease, request.floor))
            }
            Some(lease) => self.reject(tables, &lease, request.waits),
        }
    }

    fn grant(
        &self,
        tables: &mut Tables,
        expired_at: Option<Moment>,
        minted: Option<u64>,
        floor: Option<FencingToken>,
    ) -> Attempt {
        self.dequeue(tables, self.owner());
        match self.shared.bug {
            Some(Bug::GrantLeavesEveryQueue) => self.dequeue_everywhere(tables, self.owner()),
            Some(Bug::OneLeasePerOwner) => {
                tables.leases.retain(|_, lease| lease.owner != self.owner());
            }
            Some(Bug::LeasesAreCapped) if tables.leases.len() >= 128 => {
                let next_to_expire = tables.leases.iter().min_by_key(|(_, lease)| lease.expires_at);
                let row = next_to_expire.map(|(row, _)| row.clone()).unwrap();
                tables.leases.remove(&row);
            }
            _ => {}
        }
        let idle = expired_at.map_or(Duration::ZERO, |since| self.now().since(since));
        if self.has(Bug::CounterResetOnExpiry) && expired_at.is_some()
            || self.has(Bug::CounterForgottenWhenIdle) && idle > Duration::from_hours(1)
        {
            tables.counters.remove(&self.counter());
        }
        let token = match minted {
            Some(early) => early,
            None if self.has(Bug::AcquireMintsLater) => 0,
            None => self.mint_above(tables, floor),
        };
        let lease = Lease { owner: self.owner(), expires_at: self.expires_at(self.claim.ttl()) };
        if self.has(Bug::CounterCollidesWithKeys) {
            tables.leases.insert(format!("{}:fence", self.row()), lease);
        }
        tables.leases.insert(self.row(), lease);
        let metadata = self.claim.metadata();
        let metadata = match self.shared.bug {
            Some(Bug::MetadataDropped) => Metadata::default(),
            Some(Bug::MetadataTruncated) => truncate_metadata(metadata),
            Some(Bug::MetadataIsText) => {
                Metadata::from_stored(String::from_utf8_lossy(metadata.as_bytes()).as_bytes())
            }
            _ => metadata.clone(),
        };
        if !(self.has(Bug::MetadataLeftBehind) && metadata.is_empty()) {
            tables.metadata.insert(self.metadata_row(self.owner()), metadata);
        }
        Attempt::granted(FencingToken::new(token))
    }

    fn grant_again(
        &self,
        tables: &mut Tables,
        lease: &Lease,
        floor: Option<FencingToken>,
    ) -> Attempt {
        let mut expires_at = self.expires_at(self.claim.ttl());
        match self.shared.bug {
            Some(Bug::SameOwnerIsRejected) => return Attempt::held(None),
            Some(Bug::SameOwnerIsAnotherGrant) => return self.grant(tables, None, None, floor),
            Some(Bug::RetryWithFloorIsAnotherGrant) if floor.is_some() => {
                return self.grant(tables, None, None, floor);
            }
            Some(Bug::ConfirmingMints)
                if lease.expires_at.since(self.now()) <= Signal::CONFIRM_WINDOW =>
            {
                let _ = self.mint(tables);
                expires_at = expires_at.max(lease.expires_at);
            }
            Some(Bug::SameOwnerKeepsItsTtl) => expires_at = lease.expires_at,
            Some(Bug::SameOwnerAddsTheTtl) => {
                expires_at = lease.expires_at.after(self.claim.ttl().as_duration());
            }
            Some(Bug::SameOwnerIsCutShort) => {}
            _ => expires_at = expires_at.max(lease.expires_at),
        }
        self.confirm_keeps_the_window(&mut expires_at, lease);
        if self.has(Bug::FloorIsForEveryGrant) {
            let floor = floor.map_or(0, FencingToken::as_u64);
            let last = tables.counters.entry(self.counter()).or_default();
            *last = floor.max(*last);
        }
        tables.leases.insert(self.row(), Lease { expires_at, ..*lease });
        Attempt::granted(self.fencing(tables))
    }

    fn reject(&self, tables: &mut Tables, lease: &Lease, waits: WaitMode) -> Result<Attempt> {
        match waits {
            WaitMode::None if self.has(Bug::PlainAttemptEnqueues) => self.enqueue(tables),
            WaitMode::None => {}
            WaitMode::Listen if self.has(Bug::ListenerNeverRegistered) => {}
            WaitMode::Listen => self.listen(tables),
            WaitMode::Enqueue => self.enqueue(tables),
        }
        let row = self.row();
        let mut remaining = Some(lease.expires_at.since(self.now()));
        match self.shared.bug {
            Some(Bug::ContentionIsAnError) => return Err(unavailable("the key is held")),
            Some(Bug::FailedAttemptMints) => drop(self.mint(tables)),
            Some(Bug::FailedAttemptWritesMetadata) => {
                tables.metadata.insert(row, self.claim.metadata().clone());
            }
            Some(Bug::FailedAttemptSetsTheTtl) => {
                tables.leases.get_mut(&row).unwrap().expires_at = self.expires_at(self.claim.ttl());
            }
            Some(Bug::RemainingIsTheTtl) => remaining = Some(self.claim.ttl().as_duration()),
            Some(Bug::RemainingIsInSeconds) => {
                remaining = remaining.map(|left| Duration::from_millis(left.as_secs()));
            }
            _ => {}
        }
        Ok(Attempt::held(remaining))
    }

    fn set_expiry(&self, expires_at: Moment) {
        if let Some(lease) = self.tables().leases.get_mut(&self.row()) {
            lease.expires_at = expires_at;
        }
    }

    fn open_subscriptions(&self) -> usize {
        self.tables().queues.values().map(WaitQueue::listening).sum()
    }
}

pub(crate) fn truncate_metadata(metadata: &Metadata) -> Metadata {
    Metadata::from_stored(&metadata.as_bytes()[..metadata.as_bytes().len().min(512)])
}
