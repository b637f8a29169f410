//! When the next renewal of a held lock is due.

use std::time::Duration;

use super::hold::Hold;
use super::state::State;
use crate::engine::timetable::Due;

/// The shortest pause between two renewals. Without it, pauses of half the time that is left would
/// become ever shorter.
const SHORTEST: Duration = Duration::from_millis(1);

/// What the interval follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum After {
    Grant,
    Renewal,
    Failure,
}

impl Hold {
    /// Returns when the next renewal is due.
    ///
    /// * The interval is the one that was set, or else a third of the present ttl.
    /// * Each interval varies by up to a tenth. If none was set, the first one is also shorter by up
    ///   to a half. So thousands of locks that were acquired together are not renewed together.
    /// * After a failure, it is a twentieth of the ttl.
    /// * It never takes more than half of the time until the hold must stop, so that there is time
    ///   for a retry.
    /// * In its last tenth, the lock may join a batch.
    /// * A lease that lasts beyond the longest time to hold is not renewed. It is due when it ends.
    pub(super) fn next_due(&self, state: &State, after: After) -> Due {
        let engine = &self.bound.engine;
        let stop_at = state.validity.stop_at(engine.margins);
        let (now, ttl) = (self.now(), state.validity.ttl().as_duration());
        if stop_at >= state.hold_until() {
            let at = state.hold_until();
            return Due { at, pause: at.since(now), earliest: at };
        }
        // A test that knows its tokens and owns the clock gets the same intervals again.
        let age = u64::try_from(now.since(self.since).as_nanos()).unwrap_or_default();
        let mut rng = fastrand::Rng::with_seed(self.bound.owner().as_u64() ^ age);
        let every = state.rare.as_ref().and_then(|rare| rare.renewals.every);
        let (interval, early) = match (after, every) {
            (After::Failure, _) => (ttl / 20, 0.0),
            (_, Some(every)) => (every, 0.0),
            (After::Grant, None) => (ttl / 3, 0.5 * rng.f64()),
            (After::Renewal, None) => (ttl / 3, 0.0),
        };
        let varied = interval.mul_f64(0.9 + 0.2 * rng.f64() - early);
        let pause = varied.min(stop_at.since(now) / 2).max(SHORTEST);
        let at = now.after(pause);
        let has_batches = engine.provider.as_renew_batch().is_some();
        Due { at, pause, earliest: if has_batches { at.before(pause / 10) } else { at } }
    }
}
