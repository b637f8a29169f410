//! The record of one acquisition and release, and the safety check on a set of them.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Reads the monotonic clock in nanoseconds. Unlike an `Instant`, the result can be compared
/// between processes.
pub(crate) fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}

/// Returns what [`now`] will return after `delay`.
pub(crate) fn after(delay: Duration) -> u64 {
    now() + delay.as_secs() * 1_000_000_000 + u64::from(delay.subsec_nanos())
}

/// Returns the time left until a reading of [`now`].
pub(crate) fn time_until(reading: u64) -> Duration {
    Duration::from_nanos(reading.saturating_sub(now()))
}

/// Converts an interval between two readings of [`now`] to seconds.
pub(crate) fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

/// One task's turn with a lock. The times are readings of [`now`].
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Turn {
    pub(crate) key: u32,
    pub(crate) task: u32,
    /// Before the call to `acquire`.
    pub(crate) asked: u64,
    /// After `acquire` returned.
    pub(crate) entered: u64,
    /// Before the call to `release`.
    pub(crate) left: u64,
    /// After `release` returned.
    pub(crate) done: u64,
    pub(crate) token: Option<u64>,
    /// How many permits the turn held beyond the first, if that varies.
    #[serde(default)]
    pub(crate) further_permits: u32,
    /// Whether this only records an error, and has no times.
    #[serde(default)]
    pub(crate) has_failed: bool,
}

/// Sorts turns by key and time, and fails if two overlap or a fencing token did not increase.
pub(crate) fn verify(turns: &mut [Turn]) -> Result<()> {
    turns.sort_unstable_by_key(|turn| (turn.key, turn.entered));
    for turns in turns.chunk_by(|a, b| a.key == b.key) {
        for (a, b) in turns.iter().zip(&turns[1..]) {
            ensure!(a.left <= b.entered, "two tasks held the same lock: {a:?} and {b:?}");
        }
        let tokens = turns.iter().filter_map(|turn| turn.token);
        for (a, b) in tokens.clone().zip(tokens.skip(1)) {
            ensure!(a < b, "fencing token {b} was issued after {a}");
        }
    }
    Ok(())
}

/// Fails if more than `limit` turns overlap on one key.
pub(crate) fn verify_limit(turns: &[Turn], limit: u32) -> Result<()> {
    let changes = turns.iter().flat_map(|turn| {
        let weight = i64::from(1 + turn.further_permits);
        [(turn.key, turn.entered, weight), (turn.key, turn.left, -weight)]
    });
    let mut changes: Vec<_> = changes.collect();
    changes.sort_unstable();
    let mut holders = 0;
    for (key, _, change) in changes {
        holders += change;
        ensure!(holders <= i64::from(limit), "more than {limit} tasks held key {key}");
    }
    Ok(())
}

/// Returns the seconds from the first request to the last release.
pub(crate) fn span(turns: &[Turn]) -> f64 {
    let start = turns.iter().map(|turn| turn.asked).min().unwrap_or_default();
    seconds(turns.iter().map(|turn| turn.done).max().unwrap_or_default() - start)
}

/// Returns the longest time in `acquire`, in seconds.
pub(crate) fn longest_wait(turns: &[Turn]) -> f64 {
    seconds(turns.iter().map(|turn| turn.entered - turn.asked).max().unwrap_or_default())
}

/// Returns the most turns that began while one task was waiting.
pub(crate) fn most_holds_waited(turns: &[Turn]) -> usize {
    let waited = |waiter: &Turn| {
        turns.iter().filter(|turn| (waiter.asked..waiter.entered).contains(&turn.entered)).count()
    };
    turns.iter().map(waited).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(key: u32, entered: u64, left: u64, token: Option<u64>) -> Turn {
        Turn { key, entered, left, token, ..Turn::default() }
    }

    #[test]
    fn rejects_overlapping_turns_on_one_key() {
        assert!(verify(&mut [turn(0, 10, 20, None), turn(0, 19, 30, None)]).is_err());
        verify(&mut [turn(0, 20, 30, None), turn(0, 10, 20, None)]).unwrap();
        verify(&mut [turn(0, 10, 20, Some(1)), turn(1, 15, 30, Some(1))]).unwrap();
    }

    #[test]
    fn rejects_more_holders_than_the_limit() {
        let turns = |last| [turn(0, 10, 20, None), turn(0, 15, 30, None), turn(0, last, 40, None)];
        assert!(verify_limit(&turns(19), 2).is_err());
        verify_limit(&turns(20), 2).unwrap();
    }

    #[test]
    fn tokens_must_increase_even_across_turns_without_one() {
        let turns =
            |last| [turn(0, 10, 20, Some(2)), turn(0, 20, 30, None), turn(0, 30, 40, Some(last))];
        assert!(verify(&mut turns(2)).is_err());
        verify(&mut turns(3)).unwrap();
    }

    #[test]
    fn a_waiter_sits_through_the_holds_that_begin_before_its_own() {
        let turn = |asked, entered| Turn { asked, entered, ..Turn::default() };
        assert_eq!(most_holds_waited(&[turn(0, 1), turn(5, 40), turn(10, 20), turn(25, 30)]), 2);
    }
}
