//! The schedule on which a client's held locks are renewed.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime;
use tokio::sync::Notify;

use super::hold::Hold;
use crate::backend::MAX_BATCH;
use crate::clock::{Clock, Moment};
use crate::engine::Bound;
use crate::mutex;

/// When a lock's next renewal is due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Due {
    pub(super) at: Moment,
    /// The delay until `at`, as of scheduling.
    pub(super) pause: Duration,
    /// The earliest time at which the renewal may join another lock's batch.
    pub(super) earliest: Moment,
}

/// A client's renewal queues. There is one per runtime, so that a runtime that shuts down or stalls
/// cannot stop renewals on the others.
#[derive(Default)]
pub(crate) struct RenewalQueues(Mutex<HashMap<runtime::Id, RenewalQueue>>);

impl fmt::Debug for RenewalQueues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RenewalQueues").finish_non_exhaustive()
    }
}

/// The locks awaiting their next renewal. A queue lives as long as its [`Timer`].
#[derive(Default)]
struct RenewalQueue {
    /// Each lock and its [`Due::earliest`], ordered by [`Due::at`] and acquisition id.
    locks: BTreeMap<(Moment, u64), (Moment, Arc<Hold>)>,
    /// Each lock's position in `locks`. Storing this in the lock would also enlarge the locks that
    /// are never renewed.
    due: HashMap<u64, Moment>,
    /// The end and the total length of the timer's current sleep.
    wakes_at: Moment,
    sleeps_for: Duration,
    wake: Arc<Notify>,
}

impl RenewalQueues {
    /// Schedules a lock. If its runtime has no timer yet, returns one for the caller to run there.
    #[must_use]
    pub(super) fn insert(self: &Arc<Self>, hold: &Arc<Hold>, due: Due) -> Option<Timer> {
        let bound = &hold.bound;
        let (runtime, mut timer) = (bound.runtime.id(), None);
        let mut queues = mutex::lock(&self.0);
        let queue = queues.entry(runtime).or_insert_with(|| {
            let (queues, clock) = (Arc::clone(self), Arc::clone(&bound.engine.clock));
            let queue = RenewalQueue::default();
            timer = Some(Timer { queues, clock, runtime, wake: Arc::clone(&queue.wake) });
            queue
        });
        queue.insert(bound.id, due, Arc::clone(hold));
        timer
    }

    /// Reschedules a lock, unless the timer has already taken it.
    pub(super) fn reschedule(&self, bound: &Bound, due: Due) {
        if let Some(queue) = mutex::lock(&self.0).get_mut(&bound.runtime.id())
            && let Some(hold) = queue.remove(bound.id)
        {
            queue.insert(bound.id, due, hold);
        }
    }

    /// Removes a lock. The timer stops once the queue is empty (law G5).
    pub(super) fn remove(&self, bound: &Bound) {
        if let Some(queue) = mutex::lock(&self.0).get_mut(&bound.runtime.id())
            && queue.remove(bound.id).is_some()
            && queue.locks.is_empty()
        {
            queue.wake.notify_one();
        }
    }
}

impl RenewalQueue {
    fn insert(&mut self, id: u64, due: Due, hold: Arc<Hold>) {
        self.due.insert(id, due.at);
        self.locks.insert((due.at, id), (due.earliest, hold));
        // Sleeps do not advance while the system is suspended, so the current one may still have
        // its full length to run, whatever the clock says.
        if due.at < self.wakes_at || due.pause < self.sleeps_for {
            self.wake.notify_one();
        }
    }

    fn remove(&mut self, id: u64) -> Option<Arc<Hold>> {
        let at = self.due.remove(&id)?;
        self.locks.remove(&(at, id)).map(|(_, hold)| hold)
    }

    /// Takes the locks that are due, and fills their last batch with those due next.
    fn take(&mut self, now: Moment) -> Vec<Arc<Hold>> {
        let mut taken = Vec::new();
        while let Some(next) = self.locks.first_entry() {
            let (&(at, id), &(earliest, _)) = (next.key(), next.get());
            let has_room = !taken.len().is_multiple_of(MAX_BATCH);
            if now < if has_room { earliest } else { at } {
                (self.wakes_at, self.sleeps_for) = (at, at.since(now));
                break;
            }
            self.due.remove(&id);
            taken.push(next.remove().1);
        }
        taken
    }
}

/// Waits for the locks in one renewal queue to become due.
pub(super) struct Timer {
    queues: Arc<RenewalQueues>,
    clock: Arc<dyn Clock>,
    runtime: runtime::Id,
    wake: Arc<Notify>,
}

impl Timer {
    /// Waits until locks are due and removes them from the queue. Returns `None` once it is empty.
    pub(super) async fn take_due(&self) -> Option<Vec<Arc<Hold>>> {
        loop {
            let now = self.clock.now();
            let wakes_at = {
                let mut queues = mutex::lock(&self.queues.0);
                let queue = queues.get_mut(&self.runtime)?;
                if queue.locks.is_empty() {
                    // Removed under the mutex, so that the next lock gets a new timer.
                    queues.remove(&self.runtime);
                    return None;
                }
                match queue.take(now) {
                    none if none.is_empty() => queue.wakes_at,
                    taken => return Some(taken),
                }
            };
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = self.clock.sleep_until(wakes_at) => {}
            }
        }
    }
}

impl Drop for Timer {
    /// Removes the queue when its runtime shuts down.
    fn drop(&mut self) {
        let mut queues = mutex::lock(&self.queues.0);
        if queues.get(&self.runtime).is_some_and(|queue| Arc::ptr_eq(&queue.wake, &self.wake)) {
            let _queue = queues.remove(&self.runtime);
            drop(queues); // dropping a lock runs backend code
        }
    }
}
