//! Spaces out the writes of each object, for a store that allows one per second.
//!
//! Whoever has just written knows best when the next write is allowed, and could take every turn. A
//! writer therefore leaves a gap if the key has other holders, and their renewals look for that gap.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::__transport::{delayed_by, renewing_since};
use tokio::time::{Instant, sleep_until};

/// How often a renewal tries within one interval. Every gap is longer than the time between two
/// tries.
const TRIES: u32 = 4;

/// The shortest gap, and how much longer it may be, as shares of the interval.
const MIN_GAP: f64 = 0.3;
const GAP_SPREAD: f64 = 0.5;

pub(crate) struct WriteSpacing {
    pub(crate) interval: Duration,
    /// When each recently written object may be written again.
    next: Mutex<HashMap<String, Turn>>,
}

#[derive(Clone, Copy)]
struct Turn {
    of_renewals: Instant,
    of_others: Instant,
}

impl WriteSpacing {
    pub(crate) fn new(interval: Duration) -> Self {
        Self { interval, next: Mutex::default() }
    }

    /// Waits until the caller may write an object.
    pub(crate) async fn wait(&self, name: &str) {
        let Some(turn) = locked(&self.next).get(name).copied() else { return };
        pause_until(if is_renewal() { turn.of_renewals } else { turn.of_others }).await;
    }

    /// Waits before a write is sent again that the store has refused `refusals` times for coming too
    /// soon. Returns `false` if the caller should start over instead.
    pub(crate) async fn wait_for_gap(&self, refusals: u32) -> bool {
        let tries_again = is_renewal() && refusals <= TRIES;
        if tries_again {
            pause_until(Instant::now() + self.interval / TRIES).await;
        }
        tries_again
    }

    /// Records that this client has just written an object.
    pub(crate) fn record_write(&self, name: &str, has_other_holders: bool) {
        let share = if has_other_holders { MIN_GAP + GAP_SPREAD * fastrand::f64() } else { 0.0 };
        let gap = self.interval.mul_f64(share);
        let allowed = Instant::now() + self.interval;
        self.update(name, |turn| {
            *turn = Turn { of_renewals: allowed + gap / 2, of_others: allowed + gap };
        });
    }

    /// Records that someone else has just written an object.
    pub(crate) fn record_refusal(&self, name: &str) {
        let allowed = Instant::now() + self.interval;
        self.update(name, |turn| turn.of_others = turn.of_others.max(allowed));
    }

    fn update(&self, name: &str, change: impl FnOnce(&mut Turn)) {
        if self.interval.is_zero() {
            return;
        }
        let now = Instant::now();
        let mut next = locked(&self.next);
        next.retain(|_, turn| turn.of_others > now);
        change(next.entry(name.to_owned()).or_insert(Turn { of_renewals: now, of_others: now }));
    }
}

fn is_renewal() -> bool {
    renewing_since().is_some()
}

async fn pause_until(end: Instant) {
    delayed_by("the store's limit on how often one object is written", sleep_until(end)).await;
}
