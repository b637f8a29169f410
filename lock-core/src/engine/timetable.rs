//! When the held locks of a client are due for a renewal.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime;
use tokio::sync::Notify;

use super::{Bound, Engine};
use crate::backend::MAX_BATCH;
use crate::clock::Moment;
use crate::mutex;

/// A held lock. Its type is erased, because it is built on the engine.
pub(crate) type Held = Arc<dyn Any + Send + Sync>;

/// When a lock is renewed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Due {
    pub(crate) at: Moment,
    /// The time from now until then.
    pub(crate) pause: Duration,
    /// From this moment on, it may fill up the batch of another lock.
    pub(crate) earliest: Moment,
}

/// The timetables of one client. Each runtime has its own, so that a runtime that ends or stands
/// still stops no renewal of another one.
#[derive(Default)]
pub(crate) struct Timetables(Mutex<HashMap<runtime::Id, Timetable>>);

/// The locks that wait for their next renewal. It exists as long as its [`Timer`] does.
#[derive(Default)]
struct Timetable {
    /// Each lock with [`Due::earliest`], by [`Due::at`] and the number of its acquisition.
    locks: BTreeMap<(Moment, u64), (Moment, Held)>,
    /// Where each lock is in `locks`. In the lock itself, this would also enlarge those that are
    /// never renewed.
    due: HashMap<u64, Moment>,
    /// Until when the timer sleeps, and for how long in all.
    wakes_at: Moment,
    sleeps_for: Duration,
    wake: Arc<Notify>,
}

impl Timetables {
    /// Enters a lock. Returns a timer if its runtime has none; the caller must run it there.
    #[must_use]
    pub(crate) fn insert(&self, bound: &Bound, due: Due, held: Held) -> Option<Timer> {
        let (runtime, mut timer) = (bound.runtime.id(), None);
        let mut tables = mutex::lock(&self.0);
        let table = tables.entry(runtime).or_insert_with(|| {
            let (engine, table) = (Arc::clone(&bound.engine), Timetable::default());
            timer = Some(Timer { engine, runtime, wake: Arc::clone(&table.wake) });
            table
        });
        table.insert(bound.id, due, held);
        timer
    }

    /// Moves a lock to another time, unless the timer has taken it.
    pub(crate) fn reschedule(&self, bound: &Bound, due: Due) {
        if let Some(table) = mutex::lock(&self.0).get_mut(&bound.runtime.id())
            && let Some(held) = table.remove(bound.id)
        {
            table.insert(bound.id, due, held);
        }
    }

    /// Removes a lock. The timer ends with the last one (law G5).
    pub(crate) fn remove(&self, bound: &Bound) {
        if let Some(table) = mutex::lock(&self.0).get_mut(&bound.runtime.id())
            && table.remove(bound.id).is_some()
            && table.locks.is_empty()
        {
            table.wake.notify_one();
        }
    }
}

impl Timetable {
    fn insert(&mut self, id: u64, due: Due, held: Held) {
        self.due.insert(id, due.at);
        self.locks.insert((due.at, id), (due.earliest, held));
        // A sleep does not count the time of a suspend. So it may still have its whole length to
        // go, whatever the clock shows.
        if due.at < self.wakes_at || due.pause < self.sleeps_for {
            self.wake.notify_one();
        }
    }

    fn remove(&mut self, id: u64) -> Option<Held> {
        let at = self.due.remove(&id)?;
        self.locks.remove(&(at, id)).map(|(_, held)| held)
    }

    /// Takes the locks that are due, and fills up their last batch with the next ones.
    fn take(&mut self, now: Moment) -> Vec<Held> {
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

/// Waits for the locks of one timetable.
pub(crate) struct Timer {
    engine: Arc<Engine>,
    runtime: runtime::Id,
    wake: Arc<Notify>,
}

impl Timer {
    /// Waits until locks are due, and takes them from the timetable. Returns `None` if it is empty.
    pub(crate) async fn take_due(&self) -> Option<Vec<Held>> {
        let Engine { clock, timetables, .. } = &*self.engine;
        loop {
            let now = clock.now();
            let wakes_at = {
                let mut tables = mutex::lock(&timetables.0);
                let table = tables.get_mut(&self.runtime)?;
                if table.locks.is_empty() {
                    // This happens under the mutex, so the next lock gets a new timer.
                    tables.remove(&self.runtime);
                    return None;
                }
                match table.take(now) {
                    none if none.is_empty() => table.wakes_at,
                    taken => return Some(taken),
                }
            };
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = clock.sleep_until(wakes_at) => {}
            }
        }
    }
}

impl Drop for Timer {
    /// Removes the timetable of a runtime that has ended.
    fn drop(&mut self) {
        let mut tables = mutex::lock(&self.engine.timetables.0);
        if tables.get(&self.runtime).is_some_and(|table| Arc::ptr_eq(&table.wake, &self.wake)) {
            let _table = tables.remove(&self.runtime);
            drop(tables); // dropping a lock runs code of its backend
        }
    }
}
