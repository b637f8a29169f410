//! The verbs of one provider on one key take turns, because only one of them can write at a time.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{Mutex as Turn, MutexGuard};
use tokio::time::timeout;

/// With fewer keys than this nothing is swept, because the sweep would cost more than it frees.
const SWEEP_FLOOR: usize = 1024;

/// How long a verb waits while its line does not move. Then a request hangs, and stops no other.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same for a renewal, on which a lock with a short ttl depends.
const PATIENCE_OF_RENEWALS: Duration = Duration::from_millis(100);

/// How many renewals and releases of a key lock its record after a lost race, before the next one
/// tries compare-and-swap again.
const EXCLUSIVE_WRITES: usize = 8;

/// The lines of each key that has a lock.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<Keys>);

#[derive(Debug, Default)]
struct Keys {
    lines: HashMap<String, Weak<Lines>>,
    /// The number of keys at which the next sweep is due.
    sweep_at: usize,
}

/// The lines of one key. Renewals wait behind nothing else, and releases not behind acquisitions.
#[derive(Debug)]
pub(crate) struct Lines {
    pub(crate) renewing: Line,
    pub(crate) releasing: Line,
    pub(crate) acquiring: Line,
    /// How many more renewals and releases lock the record from the start.
    exclusive_writes: AtomicUsize,
}

impl Lines {
    /// Remembers that a renewal or release lost a compare-and-swap race.
    pub(crate) fn mark_contended(&self) {
        self.exclusive_writes.store(EXCLUSIVE_WRITES, Ordering::Relaxed);
    }

    /// Returns whether a race was lost recently, and counts one write towards forgetting it.
    pub(crate) fn take_exclusive_write(&self) -> bool {
        let decrement = |left: usize| left.checked_sub(1);
        self.exclusive_writes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok()
    }
}

impl Default for Lines {
    fn default() -> Self {
        Self {
            renewing: Line::new(PATIENCE_OF_RENEWALS),
            releasing: Line::new(PATIENCE),
            acquiring: Line::new(PATIENCE),
            exclusive_writes: AtomicUsize::new(0),
        }
    }
}

/// A line of verbs, of which one is served at a time.
#[derive(Debug)]
pub(crate) struct Line {
    patience: Duration,
    turn: Turn<()>,
    /// How many have had their turn.
    served: AtomicUsize,
}

impl Turns {
    /// Returns the lines of a key. All locks of the key share them.
    pub(crate) fn of(&self, name: &str) -> Arc<Lines> {
        let mut keys = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lines) = keys.lines.get(name).and_then(Weak::upgrade) {
            return lines;
        }
        if keys.lines.len() >= keys.sweep_at.max(SWEEP_FLOOR) {
            keys.lines.retain(|_, lines| lines.strong_count() > 0);
            keys.sweep_at = keys.lines.len() * 2;
        }
        let lines = Arc::default();
        keys.lines.insert(name.to_owned(), Arc::downgrade(&lines));
        lines
    }
}

impl Line {
    fn new(patience: Duration) -> Self {
        Self { patience, turn: Turn::default(), served: AtomicUsize::new(0) }
    }

    /// Waits for its turn, for as long as others have theirs.
    pub(crate) async fn wait(&self) -> Option<MutexGuard<'_, ()>> {
        let mut turn = pin!(self.turn.lock());
        loop {
            let before = self.served.load(Ordering::Relaxed);
            if let Ok(guard) = timeout(self.patience, &mut turn).await {
                self.served.fetch_add(1, Ordering::Relaxed);
                return Some(guard);
            }
            if self.served.load(Ordering::Relaxed) == before {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g5_turns_of_keys_without_locks_do_not_pile_up() {
        let turns = Turns::default();
        let kept = turns.of("kept");
        for key in 0..10 * SWEEP_FLOOR {
            drop(turns.of(&key.to_string()));
        }
        assert!(turns.0.lock().unwrap().lines.len() <= SWEEP_FLOOR);
        assert!(Arc::ptr_eq(&kept, &turns.of("kept")));
    }

    #[tokio::test(start_paused = true)]
    async fn w2_a_verb_that_hangs_stops_no_other() {
        let line = Line::new(PATIENCE);
        let hangs = line.wait().await;
        assert!(hangs.is_some() && line.wait().await.is_none());
        drop(hangs);
        assert!(line.wait().await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn w2_a_verb_waits_as_long_as_others_are_served() {
        let line = Line::new(PATIENCE);
        let serve = async || {
            let turn = line.wait().await;
            tokio::time::sleep(PATIENCE / 2).await;
            turn.is_some()
        };
        let served = tokio::join!(serve(), serve(), serve(), serve(), serve(), serve());
        assert_eq!(served, (true, true, true, true, true, true));
    }
}
