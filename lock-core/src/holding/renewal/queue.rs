//! The order in which held locks are renewed, and which of them share a batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;

use crate::backend::MAX_BATCH;
use crate::clock::Moment;
use crate::holding::hold::Hold;

/// When a lock's next renewal is due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Due {
    pub(super) at: Moment,
    /// The delay until `at`, as of scheduling.
    pub(super) pause: Duration,
    /// The earliest time at which the renewal may join another lock's batch.
    pub(super) earliest: Moment,
    pub(super) if_slow: IfSlow,
}

/// Which renewals may take a lock along ahead of its time while the store is slow (guarantee G6).
///
/// A store with few connections may be unable to open more on a slow link. Separate renewals would
/// then wait for each other until their leases ran out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfSlow {
    StaysApart,
    /// From this time on, it joins the renewals of other healthy locks.
    JoinsRenewals(Moment),
    /// Its renewal is lingering, and it joins the retries of other such locks.
    JoinsRetries,
}

/// A store counts as slow while a renewal takes this long.
const SLOW: Duration = Duration::from_millis(250);

/// The automatically renewed locks of one client and runtime.
#[derive(Default)]
pub(super) struct RenewalQueue {
    /// Each lock with its [`Due::earliest`] and [`Due::if_slow`], ordered by [`Due::at`] and
    /// acquisition id.
    locks: BTreeMap<(Moment, u64), (Moment, IfSlow, Arc<Hold>)>,
    /// One of the locks that are being renewed, and since when.
    renewing: Option<(u64, Moment)>,
    /// Each lock's position in `locks`. Storing this in the lock would also enlarge the locks that
    /// are never renewed. The position is `None` while the lock is being renewed.
    due: HashMap<u64, Option<Moment>>,
}

impl RenewalQueue {
    /// Returns whether no lock is queued or being renewed.
    pub(super) fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    /// Returns when the first lock is due.
    pub(super) fn next_due(&self) -> Option<Moment> {
        self.locks.first_key_value().map(|((at, _), _)| *at)
    }

    pub(super) fn insert(&mut self, id: u64, due: Due, hold: Arc<Hold>) {
        // A renewal that has timed out but is lingering still shows that the store is slow.
        if due.if_slow != IfSlow::JoinsRetries {
            self.renewing.take_if(|(renewing, _)| *renewing == id);
        }
        self.due.insert(id, Some(due.at));
        self.locks.insert((due.at, id), (due.earliest, due.if_slow, hold));
    }

    /// Takes a lock out of the order, unless it is being renewed.
    pub(super) fn take(&mut self, id: u64) -> Option<Arc<Hold>> {
        let at = self.due.get_mut(&id)?.take()?;
        self.locks.remove(&(at, id)).map(|(.., hold)| hold)
    }

    /// Forgets a lock whose hold has ended.
    pub(super) fn remove(&mut self, id: u64) {
        self.renewing.take_if(|(renewing, _)| *renewing == id);
        if let Some(Some(at)) = self.due.remove(&id) {
            self.locks.remove(&(at, id));
        }
    }

    /// Takes the locks that are due, and fills their last batch with those due next.
    pub(super) fn take_due(&mut self, now: Moment) -> Vec<Arc<Hold>> {
        let mut taken = Vec::new();
        let mut first = None;
        let is_stalled = self.renewing.is_some_and(|(_, since)| now.since(since) >= SLOW);

        while let Some(next) = self.locks.first_entry() {
            let &(at, id) = next.key();
            let &(earliest, if_slow, _) = next.get();
            let has_room = !taken.len().is_multiple_of(MAX_BATCH);
            let ready_at = if has_room { earliest } else { at };
            if now < ready_at {
                break;
            }

            self.due.insert(id, None);
            self.renewing.get_or_insert((id, now));
            first.get_or_insert(if_slow);
            taken.push(next.remove().2);
        }

        // On a slow store, the batch also takes along locks that are not nearly due.
        let Some((first, hold)) = first.zip(taken.first()) else { return taken };
        let is_slow = is_stalled || hold.bound.engine.latency.of_renewals() >= SLOW;
        if first == IfSlow::JoinsRetries || is_slow && first != IfSlow::StaysApart {
            self.take_along(first, now, &mut taken);
        }
        taken
    }

    /// Fills the last batch with locks that may join a renewal of the `first` kind.
    fn take_along(&mut self, first: IfSlow, now: Moment, taken: &mut Vec<Arc<Hold>>) {
        let joins = |other| match (first, other) {
            (IfSlow::JoinsRenewals(_), IfSlow::JoinsRenewals(from)) => from <= now,
            _ => other == first,
        };
        let room = taken.len().next_multiple_of(MAX_BATCH) - taken.len();
        let next = self.locks.iter().take(2 * MAX_BATCH).filter(|(_, one)| joins(one.1));
        let ids: Vec<_> = next.take(room).map(|((_, id), _)| *id).collect();
        taken.extend(ids.into_iter().filter_map(|id| self.take(id)));
    }
}
