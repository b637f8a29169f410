//! Release: freeing a key, signalling waiters, and undoing an attempt that holds nothing.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_core::backend::{Release, Signal};

use super::backend::{BuggyLock, Found, Lease, Tables};
use super::bug::Bug;

impl BuggyLock {
    pub(crate) fn release_now(&self, early: Option<Found>) -> Release {
        let tables = &mut *self.tables();
        let row = self.row_unless(Bug::PrefixForgottenByRelease);
        let ignores_expiry = self.has(Bug::ReleaseIgnoresExpiry);
        let found = early.unwrap_or_else(|| self.find(tables, &row, ignores_expiry));
        let by_anyone = self.has(Bug::ReleaseByAnyone);
        let by_former = self.has(Bug::ReleaseByTheFormerOwner)
            && tables.former.get(&row) == Some(&self.owner());
        let mine = |lease: &Lease| self.is_mine(tables, lease) || by_anyone || by_former;
        let undone = self.has(Bug::TombstoneStopsReleases) && self.is_undone_anywhere(tables);
        let is_mine = found.lease.as_ref().is_some_and(mine) && !undone;
        let enqueued_elsewhere = !self.enqueued_here.load(Ordering::SeqCst);
        if !(self.has(Bug::UndoneWaiterStaysQueued)
            || self.has(Bug::QueueEntryNeedsItsHandle) && enqueued_elsewhere)
        {
            self.dequeue(tables, self.owner());
        }
        if self.has(Bug::ReleaseLeavesEveryQueue) {
            self.dequeue_everywhere(tables, self.owner());
        }
        let elsewhere = !self.granted_here.load(Ordering::SeqCst);
        if !is_mine || self.has(Bug::ReleaseNeedsItsHandle) && elsewhere {
            return self.undo(tables, &found);
        }
        if !self.has(Bug::ReleaseFreesNothing) {
            tables.leases.remove(&row);
        }
        if self.has(Bug::ReleaseByOwner) {
            tables.leases.retain(|_, lease| lease.owner != self.owner());
        }
        if let Some((like, _)) = row.split_once('%').filter(|_| self.has(Bug::ReleaseByPattern)) {
            tables.leases.retain(|other, _| !other.starts_with(like));
        }
        if self.has(Bug::CounterResetOnRelease) {
            tables.counters.remove(&self.counter());
        }
        if !self.has(Bug::ReleaseForgetsTheQueue) && !tables.leases.contains_key(&row) {
            self.serve(tables, None);
        }
        if !self.has(Bug::ReleaseIsSilent) && !self.has(Bug::ReleaseSignalsFirst) {
            self.signal(tables, &row);
        }
        Release::Released
    }

    pub(crate) fn signal(&self, tables: &mut Tables, row: &str) {
        let listeners = tables.listeners.remove(row).unwrap_or_default();
        if self.has(Bug::ListenersAreCapped) && listeners.len() > 64 {
            return;
        }
        for (_, listener) in listeners {
            listener.send(Signal::Hint);
        }
    }

    fn undo(&self, tables: &mut Tables, found: &Found) -> Release {
        let (row, owner) = self.tombstone();
        let mut lifetime = Release::TOMBSTONE;
        match self.shared.bug {
            Some(Bug::UndoReturnsReleased) => return Release::Released,
            Some(Bug::UndoForgetsTheCounter) => drop(tables.counters.remove(&self.counter())),
            Some(Bug::UndoLeavesNoTombstone) => lifetime = Duration::ZERO,
            Some(Bug::TombstoneExpiresWithTheTtl) => lifetime = self.claim.ttl().as_duration(),
            Some(Bug::TombstoneIsShort) => lifetime = Duration::from_secs(50),
            Some(Bug::NoTombstoneWhileHeld) if found.lease.is_some() => lifetime = Duration::ZERO,
            Some(Bug::NoTombstoneAfterExpiry) if found.expired_at.is_some() => {
                lifetime = Duration::ZERO;
            }
            Some(Bug::UndoFreesEverything) => tables.leases.retain(|_, of| of.owner != owner),
            Some(Bug::LongKeysLeaveNoTombstone) if row.len() > 255 => lifetime = Duration::ZERO,
            Some(Bug::TombstoneCollidesWithKeys) => {
                let colliding = Lease { owner, expires_at: self.now().after(lifetime) };
                tables.leases.insert(format!("{row}:{}", owner.expose()), colliding);
            }
            Some(Bug::TombstonesAreCapped) if tables.tombstones.len() >= 100 => {
                let oldest = tables.tombstones.iter().min_by_key(|(_, until)| **until);
                let oldest = oldest.map(|(which, _)| which.clone()).unwrap();
                tables.tombstones.remove(&oldest);
            }
            Some(Bug::TombstonesPerKeyAreCapped)
                if tables.tombstones.keys().filter(|(of, _)| *of == row).count() >= 64 =>
            {
                lifetime = Duration::ZERO;
            }
            Some(Bug::OneTombstonePerKey) => tables.tombstones.retain(|(of, _), _| *of != row),
            _ => {}
        }
        tables.tombstones.insert((row, owner), self.now().after(lifetime));
        Release::NotHeld
    }
}
