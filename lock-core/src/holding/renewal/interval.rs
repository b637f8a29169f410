//! Computing when a held lock's next renewal is due.

use std::time::Duration;

use super::queue::{Due, IfSlow};
use crate::holding::hold::Hold;
use crate::holding::state::HoldState;

/// The minimum delay between renewals. Without it, halving the remaining time would produce ever
/// shorter delays.
const MIN_INTERVAL: Duration = Duration::from_millis(1);

/// A store that allows no more requests in flight than this probably needs a connection for each.
const FEW_REQUESTS: usize = 32;

/// The event that precedes a renewal interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum After {
    Grant,
    Renewal,
    Failure,
    /// The request was dropped, because another lock in its batch was detached.
    Interruption,
}

/// Returns when the next renewal is due.
///
/// * The interval is the configured one, or by default a third of the TTL that the lease is
///   known to have. It counts from when the last request was sent, as the lease does.
/// * Each interval has up to 10% jitter, and the first default interval is shortened by up to a
///   further half, so that thousands of locks acquired together do not renew together.
/// * After a failure, the interval is a twentieth of the TTL. It is longer if the renewal is
///   only lingering on a store that is known to be slow, where a retry would add nothing but
///   load.
/// * The interval never exceeds half the time until the stop time, which leaves room for a
///   retry.
/// * The lock may join a batch during the last tenth of the interval. On a slow store with few
///   connections, it may do so at almost any time.
/// * A lease that already outlasts the maximum hold time is not renewed, and becomes due when
///   that time is up.
pub(super) fn next_due(hold: &Hold, state: &HoldState, after: After) -> Due {
    let engine = &hold.bound.engine;
    let stop_at = state.validity.stop_at(engine.margins);
    let now = hold.now();
    let ttl = state.validity.span(engine.margins).as_duration();
    if stop_at >= state.hold_until() {
        let at = state.hold_until();
        return Due { at, pause: at.since(now), earliest: at, if_slow: IfSlow::StaysApart };
    }

    let age = u64::try_from(now.since(hold.since).as_nanos()).unwrap_or_default();
    let mut rng = engine.jitter.generator(hold.bound.owner().as_u64() ^ age);

    let every = state.renewal().settings.every;
    let start = state.validity.start(engine.margins);
    let expected =
        if state.renewal().has_lingering() { engine.latency.of_renewals() } else { Duration::ZERO };
    let (from, interval, early) = match (after, every) {
        (After::Failure, _) => (now, expected.max(ttl / 20), 0.0),
        (After::Interruption, _) => (now, Duration::ZERO, 0.0),
        (_, Some(every)) => (start, every, 0.0),
        (After::Grant, None) => (start, ttl / 3, 0.5 * rng.f64()),
        (After::Renewal, None) => (start, ttl / 3, 0.0),
    };

    let jittered = interval.mul_f64(0.9 + 0.2 * rng.f64() - early);
    let pause = from.after(jittered.min(stop_at.since(from) / 2)).since(now).max(MIN_INTERVAL);
    let at = now.after(pause);

    // Decide when another lock's batch may take this one along.
    let has_batches = engine.provider.as_renew_batch().is_some();
    let earliest = if has_batches { at.before(pause / 10) } else { at };
    let is_flexible = has_batches
        && engine.provider.info().max_requests().is_some_and(|max| max <= FEW_REQUESTS)
        && every.is_none()
        && !state.renewal().avoids_batches();
    let if_slow = match after {
        After::Grant | After::Renewal if is_flexible => {
            IfSlow::JoinsRenewals(start.after(ttl / 50))
        }
        After::Failure if is_flexible && state.renewal().has_lingering() => IfSlow::JoinsRetries,
        _ => IfSlow::StaysApart,
    };
    Due { at, pause, earliest, if_slow }
}
