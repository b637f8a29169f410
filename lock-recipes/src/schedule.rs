//! A source of occurrences at fixed intervals.

use std::time::{Duration, SystemTime};

use crate::occurrence::{Occurrence, WallClock, period_start};

/// Yields the times at which a job is due, in order.
///
/// A schedule starts with the next period, so a time that passes while no replica is running is
/// never yielded.
///
/// # Examples
///
/// ```no_run
/// use std::time::Duration;
///
/// use lock_core::{Error, Result};
/// use lock_recipes::{Job, Schedule};
///
/// async fn clean_up(job: Job) -> Result<()> {
///     let mut schedule = Schedule::every(Duration::from_secs(60)).skip_missed();
///     loop {
///         let due = schedule.next().await;
///         let run = job.run(due.clone(), async |_| Ok::<_, Error>("3 files")).await?;
///         println!("{due}: {run:?}");
///     }
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Schedule {
    period: Duration,
    /// The start of the next period, as a Unix time.
    next: Duration,
    skips_missed: bool,
    clock: WallClock,
}

impl Schedule {
    /// How far a schedule catches up after a long pause.
    const OLDEST: Duration = Duration::from_secs(24 * 60 * 60);

    /// Creates a schedule that is due at the start of each period, counted from the Unix epoch.
    ///
    /// A period shorter than a millisecond is treated as one millisecond.
    pub fn every(period: Duration) -> Self {
        let period = period.max(Duration::from_millis(1));
        let schedule =
            Self { period, next: Duration::ZERO, skips_missed: false, clock: WallClock::System };
        schedule.restart()
    }

    /// Yields only the latest of several times that are due, instead of catching up on each.
    ///
    /// Use this when one run makes up for those that were missed. A job that is slower than its
    /// period then does not fall behind, and a clock that briefly jumps ahead causes only one early
    /// run.
    #[must_use]
    pub fn skip_missed(mut self) -> Self {
        self.skips_missed = true;
        self
    }

    /// Replaces the system's clock with one that starts at `now` and advances with tokio's, so that
    /// the schedule works in tests with [paused time](https://docs.rs/tokio/1/tokio/time/fn.pause.html).
    #[must_use]
    pub fn simulated_from(mut self, now: SystemTime) -> Self {
        self.clock = WallClock::Simulated(now, tokio::time::Instant::now());
        self.restart()
    }

    fn restart(mut self) -> Self {
        self.next = period_start(self.clock.now(), self.period).saturating_add(self.period);
        self
    }

    /// Waits until the job is due, by this replica's clock.
    ///
    /// If that happened while the caller was busy, this returns immediately. After a pause of more
    /// than a day, it resumes with the times of the last day.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: dropping the future skips no time.
    pub async fn next(&mut self) -> Occurrence {
        loop {
            let now = self.clock.now();
            self.next = if self.skips_missed {
                // The upper bound recovers from a clock that was ahead.
                let current = period_start(now, self.period);
                self.next.clamp(current, current.saturating_add(self.period.saturating_mul(2)))
            } else {
                self.next.max(period_start(now.saturating_sub(Self::OLDEST), self.period))
            };
            match self.next.checked_sub(now) {
                // The clock may be set in the meantime.
                Some(rest) if !rest.is_zero() => {
                    tokio::time::sleep(rest.min(Duration::from_secs(1))).await;
                }
                _ => {
                    let due = self.next;
                    self.next = due.saturating_add(self.period);
                    return Occurrence::periodic(due, self.period, self.clock);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn at(minutes: u32) -> Occurrence {
        Occurrence::at(SystemTime::UNIX_EPOCH + MINUTE * minutes)
    }

    fn schedule() -> Schedule {
        Schedule::every(MINUTE).simulated_from(SystemTime::UNIX_EPOCH)
    }

    /// Covers J1.
    #[tokio::test(start_paused = true)]
    async fn catches_up_on_every_time_of_the_last_day() {
        let (mut schedule, began) = (schedule(), tokio::time::Instant::now());
        tokio::time::sleep(5 * MINUTE).await; // as when a run takes long
        for number in 1..=8 {
            assert_eq!(schedule.next().await, at(number));
            assert_eq!(began.elapsed(), MINUTE * number.max(5));
        }
        tokio::time::sleep(2 * Schedule::OLDEST).await;
        assert_eq!(schedule.next().await, at(8 + 24 * 60));
    }

    #[tokio::test(start_paused = true)]
    async fn can_skip_to_the_latest_time() {
        let mut schedule = schedule().skip_missed();
        tokio::time::sleep(5 * MINUTE + MINUTE / 2).await;
        assert_eq!([schedule.next().await, schedule.next().await], [at(5), at(6)]);
    }

    #[tokio::test(start_paused = true)]
    async fn recovers_from_a_clock_that_was_ahead() {
        let mut schedule = schedule().skip_missed();
        let (correct, now) = (schedule.clock, tokio::time::Instant::now());
        schedule.clock = WallClock::Simulated(SystemTime::UNIX_EPOCH + 120 * MINUTE, now);
        assert_eq!(schedule.next().await, at(120));
        schedule.clock = correct;
        assert_eq!(schedule.next().await, at(2));
    }

    #[test]
    fn extreme_periods_do_not_panic() {
        assert_eq!(Schedule::every(Duration::ZERO).period, Duration::from_millis(1));
        assert_eq!(Schedule::every(Duration::MAX).next, Duration::MAX);
    }
}
