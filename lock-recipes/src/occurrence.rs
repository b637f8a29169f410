//! Occurrences: the names of a job's scheduled runs.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::time::{Duration, SystemTime};

/// One scheduled run of a job, identified by a name that is the same on every replica.
///
/// # Examples
///
/// ```
/// use std::time::{Duration, SystemTime};
///
/// use leasehold::recipes::Occurrence;
///
/// let three_o_clock = SystemTime::UNIX_EPOCH + Duration::from_hours(3);
/// assert_eq!(Occurrence::at(three_o_clock).to_string(), "1970-01-01T03:00:00Z");
/// ```
#[derive(Clone, Debug)]
pub struct Occurrence {
    name: String,
    /// The application chose the name. This does not affect equality.
    is_named: bool,
    /// Known only for the occurrences that this crate computes. It does not affect equality.
    period: Option<Period>,
}

/// The time from one occurrence of a schedule to the next.
#[derive(Clone, Copy, Debug)]
struct Period {
    /// As a Unix time.
    start: Duration,
    length: Duration,
    clock: WallClock,
}

impl Occurrence {
    /// Names an occurrence after its scheduled time. **Do not pass the current time**, which
    /// differs between replicas and would make each of them run the job.
    pub fn at(scheduled: SystemTime) -> Self {
        /// The end of the year 9999, which is the limit of RFC 3339.
        const END: Duration = Duration::from_secs(253_402_300_800);
        Self::scheduled(match scheduled.duration_since(SystemTime::UNIX_EPOCH) {
            Ok(since) if since < END => humantime::format_rfc3339(scheduled).to_string(),
            Ok(since) => format!("{since:?} after 1970"),
            Err(before) => format!("{:?} before 1970", before.duration()),
        })
    }

    /// Returns the occurrence for the current period, by this replica's clock. Periods are counted
    /// from the Unix epoch, so days start at midnight UTC.
    ///
    /// Use this with a scheduler that spawns a task for each run but does not pass the scheduled
    /// time. **In a loop that awaits each run, use a [`Schedule`](crate::Schedule)**, because a
    /// slow run would make the loop skip a period.
    ///
    /// **Do not use this for a daily job in local time.** When the clocks change, two runs can fall
    /// on the same UTC day. Pass the local date to [`named`](Self::named) instead.
    ///
    /// A call up to half a second early, and at most a tenth of the period, belongs to the period
    /// that is about to start. A period below a millisecond counts as one.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use leasehold::recipes::Occurrence;
    ///
    /// let hour = Occurrence::every(Duration::from_hours(1));
    /// assert!(hour.to_string().ends_with(":00:00Z"));
    /// ```
    pub fn every(period: Duration) -> Self {
        Self::containing(WallClock::System, period)
    }

    /// Uses a name that the scheduler assigned to the run, such as the name of the Job that a
    /// Kubernetes `CronJob` created. [`Job::run`](crate::Job::run) rejects an empty name.
    ///
    /// A success is [remembered](crate::JobBuilder::remember) for 32 days by default. **A name that
    /// recurs within that time, such as a weekday's, is skipped**, so include the date.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), is_named: true, period: None }
    }

    /// Uses a name that this crate has derived from a time.
    pub(crate) fn scheduled(name: String) -> Self {
        Self { name, is_named: false, period: None }
    }

    pub(crate) fn is_named(&self) -> bool {
        self.is_named
    }

    fn containing(clock: WallClock, period: Duration) -> Self {
        // Schedulers aim for the start of a period, and sometimes fire just before it. Half a
        // second keeps the boundary as far as possible from all ticks on a whole second.
        let tolerance = (period / 10).min(Duration::from_millis(500));
        let start = period_start(clock.now() + tolerance, period);
        Self::at(SystemTime::UNIX_EPOCH + start).in_period(start, period, clock)
    }

    pub(crate) fn in_period(self, start: Duration, length: Duration, clock: WallClock) -> Self {
        Self { period: Some(Period { start, length, clock }), ..self }
    }

    /// Returns the time until the next occurrence, or zero if that is unknown.
    pub(crate) fn time_left(&self) -> Duration {
        self.period.map_or(Duration::ZERO, |Period { start, length, clock }| {
            start.saturating_add(length).saturating_sub(clock.now())
        })
    }

    /// Returns whether this occurrence is known to be superseded, and older than `age`.
    pub(crate) fn is_older_than(&self, age: Duration) -> bool {
        self.period.is_some_and(|Period { start, length, clock }| {
            clock.now().saturating_sub(start) > age.max(length)
        })
    }
}

/// The source of the current date and time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WallClock {
    System,
    /// Showed the given time at the given instant of tokio's clock.
    Simulated(SystemTime, tokio::time::Instant),
}

impl WallClock {
    /// Returns the Unix time.
    pub(crate) fn now(self) -> Duration {
        let unix =
            |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        match self {
            Self::System => unix(SystemTime::now()),
            Self::Simulated(time, at) => unix(time) + at.elapsed(),
        }
    }
}

/// Returns the latest start of a period.
pub(crate) fn period_start(now: Duration, period: Duration) -> Duration {
    let period = period.as_millis().max(1);
    let latest = now.as_millis() / period * period;
    Duration::from_millis(u64::try_from(latest).unwrap_or(u64::MAX))
}

impl PartialEq for Occurrence {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Occurrence {}

impl Hash for Occurrence {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl fmt::Display for Occurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extreme_times_do_not_panic() {
        let year = Duration::from_hours(366 * 24);
        let old = Occurrence::at(SystemTime::UNIX_EPOCH - year);
        let late = Occurrence::at(SystemTime::UNIX_EPOCH + year * 8_100);
        assert!(old != late && old.to_string().ends_with("before 1970"));
        assert_eq!(Occurrence::every(Duration::MAX), Occurrence::at(SystemTime::UNIX_EPOCH));
        let _ = Occurrence::every(Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn early_tick_belongs_to_the_coming_period() {
        let day = Duration::from_hours(24);
        let midnight = SystemTime::UNIX_EPOCH + 10 * day;
        let tick = |time| {
            Occurrence::containing(WallClock::Simulated(time, tokio::time::Instant::now()), day)
        };
        let jitter = Duration::from_millis(5);
        assert_eq!(tick(midnight - jitter), Occurrence::at(midnight));
        assert_eq!(tick(midnight + jitter), Occurrence::at(midnight));
        assert_eq!(
            tick(midnight - Duration::from_secs(1) + jitter),
            Occurrence::at(midnight - day)
        );
    }
}
