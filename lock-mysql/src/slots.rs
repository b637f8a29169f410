//! Counts the server sessions that are busy with this client's requests.
//!
//! The request limiter in `lock-core` stops counting a request when it times out, but the server
//! keeps working on it. A slot stays taken until the server responds.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lock_core::__private::locked;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// How long a responsive server can take to finish a statement or time it out. Lock waits last one
/// second, which MySQL checks only once a second.
///
/// A slot expires after this time, so that neither a silent connection nor a task that is no longer
/// polled can keep it.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Slots {
    max: usize,
    state: Mutex<State>,
    pub(crate) freed: Notify,
}

#[derive(Default)]
struct State {
    taken: Vec<Entry>,
    last_id: u64,
}

struct Entry {
    id: u64,
    /// The row that the request writes, and so may have to wait for.
    row: Option<Arc<str>>,
    expires: Instant,
}

impl Slots {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, state: Mutex::default(), freed: Notify::new() })
    }

    pub(crate) fn max(&self) -> usize {
        self.max
    }

    pub(crate) fn available(&self) -> usize {
        self.max.saturating_sub(self.state().taken.len())
    }

    /// Waits for a slot for a request that writes `row`, or no particular row.
    pub(crate) async fn take(self: &Arc<Self>, row: Option<&str>) -> Slot {
        loop {
            // Created first, so that it sees a slot that is freed right after the attempt.
            let freed = self.freed.notified();
            match self.try_take(row) {
                Ok(slot) => return slot,
                Err(next_expiry) => drop(timeout_at(next_expiry, freed).await),
            }
        }
    }

    /// Takes a slot, or returns when the next one expires.
    pub(crate) fn try_take(self: &Arc<Self>, row: Option<&str>) -> Result<Slot, Instant> {
        // Only one write to a row can win. A second slot lets a retry overtake a silent request.
        let max_per_row = (self.max / 2).clamp(1, 2);
        let (mut state, now) = (self.state(), Instant::now());
        state.taken.retain(|entry| entry.expires > now);
        let writers =
            state.taken.iter().filter(|entry| row.is_some() && entry.row.as_deref() == row);
        if state.taken.len() >= self.max || writers.count() >= max_per_row {
            return Err(state.taken.iter().map(|entry| entry.expires).min().unwrap_or(now));
        }
        state.last_id += 1;
        let slot = Slot { slots: Arc::clone(self), id: state.last_id, row: row.map(Arc::from) };
        state.taken.push(slot.entry());
        Ok(slot)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }
}

/// The right to keep one session busy. Dropping it frees the slot.
pub(crate) struct Slot {
    slots: Arc<Slots>,
    id: u64,
    row: Option<Arc<str>>,
}

impl Slot {
    /// Restarts the expiry, after time was spent on connecting.
    pub(crate) fn restart(&self) {
        let mut state = self.slots.state();
        state.taken.retain(|entry| entry.id != self.id);
        state.taken.push(self.entry());
    }

    fn entry(&self) -> Entry {
        Entry { id: self.id, row: self.row.clone(), expires: Instant::now() + SERVER_TIMEOUT }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.state().taken.retain(|entry| entry.id != self.id);
        self.slots.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writers_of_one_row_leave_slots_for_others() {
        for (max, per_row) in [(2, 1), (3, 1), (4, 2), (10, 2)] {
            let slots = Slots::new(max);
            let take_all = |row| -> Vec<_> {
                std::iter::from_fn(|| slots.take(row).now_or_never()).take(100).collect()
            };
            let (writers, others) = (take_all(Some("blocked")), take_all(None));
            assert_eq!((writers.len(), others.len()), (per_row, max - per_row));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiter_gets_a_slot_when_it_is_freed_or_expires() {
        let (slots, start) = (Slots::new(1), Instant::now());
        let first = slots.take(None).await;
        let (_stuck, ()) = tokio::join!(slots.take(None), async { drop(first) });
        assert_eq!(start.elapsed(), Duration::ZERO);
        slots.take(None).await;
        assert_eq!(start.elapsed(), SERVER_TIMEOUT);
    }
}
