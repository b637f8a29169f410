//! The times at which a job is due.

#[cfg(feature = "cron")]
mod cron;

use std::fmt;
use std::time::{Duration, SystemTime};

use crate::occurrence::{Occurrence, WallClock, period_start};

/// The times at which a job is due: at a fixed interval, by a cron expression, or by several.
///
/// Pass a schedule to [`Job::serve`](crate::Job::serve), or call [`next`](Self::next) in your own
/// loop.
///
/// # Examples
///
/// ```
/// use std::time::{Duration, SystemTime};
///
/// let hourly = leasehold::recipes::Schedule::every(Duration::from_hours(1));
/// let half_past_midnight = SystemTime::UNIX_EPOCH + Duration::from_mins(30);
/// let one_o_clock = SystemTime::UNIX_EPOCH + Duration::from_hours(1);
/// assert_eq!(hourly.after(half_past_midnight), Some(one_o_clock));
/// ```
#[derive(Clone, Debug)]
pub struct Schedule {
    /// Sorted by their descriptions, so that the order of `or` does not matter.
    times: Vec<Times>,
    name: fn(SystemTime) -> Occurrence,
    /// The Unix time after which `next` continues.
    last: Duration,
    skips_missed: bool,
    clock: WallClock,
}

#[derive(Clone, Debug)]
enum Times {
    /// A whole number of milliseconds.
    Every(Duration),
    #[cfg(feature = "cron")]
    Cron(std::sync::Arc<cron::Cron>),
}

impl Times {
    fn after(&self, time: Duration) -> Option<Duration> {
        match self {
            Self::Every(period) => period_start(time, *period).checked_add(*period),
            #[cfg(feature = "cron")]
            Self::Cron(cron) => cron.after(time),
        }
    }

    #[cfg_attr(not(feature = "cron"), allow(clippy::unnecessary_wraps, reason = "cron can fail"))]
    fn at_or_before(&self, time: Duration) -> Option<Duration> {
        match self {
            Self::Every(period) => Some(period_start(time, *period)),
            #[cfg(feature = "cron")]
            Self::Cron(cron) => cron.at_or_before(time),
        }
    }
}

impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Every(period) => write!(f, "every {}", humantime::format_duration(*period)),
            #[cfg(feature = "cron")]
            Self::Cron(cron) => f.write_str(&cron.text),
        }
    }
}

/// The end of the year 9999 as a Unix time. No schedule has an occurrence after that.
const END: Duration = Duration::from_secs(253_402_300_800);

impl Schedule {
    /// How far [`next`](Self::next) catches up after a long pause.
    const OLDEST: Duration = Duration::from_hours(24);

    /// Creates a schedule that is due at the start of each period, counted from the Unix epoch.
    /// Days therefore start at midnight UTC, and weeks on Thursday.
    ///
    /// The period is rounded down to whole milliseconds, and is at least one millisecond.
    pub fn every(period: Duration) -> Self {
        let millis = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        Self::new(Times::Every(Duration::from_millis(millis.max(1))))
    }

    /// Creates a schedule from a cron expression, in an IANA time zone such as `Europe/Berlin` or
    /// `UTC`.
    ///
    /// The five fields are the minute, hour, day of the month, month and weekday. Sunday is 0 or 7,
    /// not 1 as in Quartz. If both day fields are restricted, either may match, unless the weekday
    /// starts with `+`. An optional sixth field at the start gives the second. Names such as `MON`
    /// and `JAN`, nicknames such as `@daily`, `L` for the last day of the month, `15W` for the
    /// weekday nearest to the 15th, `FRI#2` for the second Friday and `?` for `*` work too.
    ///
    /// A warning is logged if the expression means other days in Quartz, Spring or Vixie cron.
    ///
    /// When the clocks change, a local time that is skipped is due right after the gap, and one
    /// that is repeated is due once. An expression that matches every hour follows real time
    /// instead.
    ///
    /// The zone's rules are loaded once, from the system's database or else from a bundled copy.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`](lock_core::ErrorKind::Invalid) if the expression is invalid
    /// or never matches, or if the zone is unknown.
    ///
    /// # Examples
    ///
    /// ```
    /// use leasehold::recipes::Schedule;
    ///
    /// let nightly = Schedule::cron("30 2 * * *", "Europe/Berlin")?;
    /// let office_hours = Schedule::cron("*/15 9-17 * * MON-FRI", "America/New_York")?;
    /// # Ok::<(), leasehold::Error>(())
    /// ```
    #[cfg(feature = "cron")]
    pub fn cron(expression: &str, zone: &str) -> lock_core::Result<Self> {
        let cron = cron::Cron::new(expression, zone)?;
        for difference in cron::differences(expression) {
            tracing::warn!("the cron expression {expression:?} {difference}");
        }
        Ok(Self::new(Times::Cron(cron.into())))
    }

    fn new(times: Times) -> Self {
        let clock = WallClock::System;
        Self {
            times: vec![times],
            name: Occurrence::at,
            last: clock.now(),
            skips_missed: false,
            clock,
        }
    }

    /// Adds the times of another schedule. A time that is in both is one occurrence.
    ///
    /// All other settings, such as [`named_by`](Self::named_by), are taken from `self`.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[cfg(feature = "cron")] {
    /// use leasehold::recipes::Schedule;
    ///
    /// let weekdays = Schedule::cron("0 7 * * MON-FRI", "Europe/Paris")?;
    /// let mornings = weekdays.or(Schedule::cron("30 9 * * SAT,SUN", "Europe/Paris")?);
    /// # }
    /// # Ok::<(), leasehold::Error>(())
    /// ```
    #[must_use]
    pub fn or(mut self, other: Self) -> Self {
        self.times.extend(other.times);
        self.times.sort_by_cached_key(Times::to_string);
        self.times.dedup_by_key(|times| times.to_string());
        self
    }

    /// Sets the function that names the occurrence for a scheduled time. The default is
    /// [`Occurrence::at`].
    ///
    /// Use this to keep the names that replicas with your previous scheduler pass to
    /// [`Job::run`](crate::Job::run), since different names would both run during the rollout.
    #[must_use]
    pub fn named_by(mut self, name: fn(SystemTime) -> Occurrence) -> Self {
        self.name = name;
        self
    }

    /// Makes [`next`](Self::next) yield only the latest of several times that are due.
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
    /// [`next`](Self::next) works in tests with [paused
    /// time](https://docs.rs/tokio/1/tokio/time/fn.pause.html).
    ///
    /// [`Job::serve`](crate::Job::serve) honors this but does not need it, because it follows the
    /// [client's clock](lock_core::clock::Clock::wall_time).
    #[must_use]
    pub fn simulated_from(mut self, now: SystemTime) -> Self {
        self.clock = WallClock::Simulated(now, tokio::time::Instant::now());
        self.last = self.clock.now();
        self
    }

    /// Returns the first scheduled time after `time`, if there is one.
    pub fn after(&self, time: SystemTime) -> Option<SystemTime> {
        let time = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        SystemTime::UNIX_EPOCH.checked_add(self.time_after(time)?)
    }

    /// Waits until the job is due, by this replica's clock.
    ///
    /// If that happened while the caller was busy, this returns immediately. After a pause of more
    /// than a day, it resumes with the times of the last day. **A time that passed before the
    /// schedule was created is never returned**, so a deployment can lose a run.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: dropping the future skips no time.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use leasehold::recipes::{Job, Schedule};
    /// use leasehold::{Error, Result};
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
    pub async fn next(&mut self) -> Occurrence {
        let just_before = |time: Option<Duration>| {
            time.unwrap_or_default().saturating_sub(Duration::from_millis(1))
        };

        loop {
            // Skip the times that are too old to return.
            let now = self.clock.now();
            let oldest = if self.skips_missed { now } else { now.saturating_sub(Self::OLDEST) };
            self.last = self.last.max(just_before(self.time_at_or_before(oldest)));
            if self.skips_missed {
                // Recover from a clock that was ahead.
                self.last = self.last.min(self.time_after(now).unwrap_or(END));
            }

            let due = self.time_after(self.last).unwrap_or(Duration::MAX);
            if due <= now {
                self.last = due;
                let length = self.time_after(due).unwrap_or(END).saturating_sub(due);
                return self.occurrence(due).in_period(due, length, self.clock);
            }

            // The clock may be set in the meantime.
            tokio::time::sleep((due - now).min(Duration::from_secs(1))).await;
        }
    }

    /// Parses the output of `Display`, if this build can evaluate it.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let parse = |part: &str| match part.strip_prefix("every ") {
            Some(period) => humantime::parse_duration(period).ok().map(Self::every),
            #[cfg(feature = "cron")]
            None => {
                let (expression, zone) = part.rsplit_once(' ')?;
                Some(Self::new(Times::Cron(cron::Cron::new(expression, zone).ok()?.into())))
            }
            #[cfg(not(feature = "cron"))]
            None => None,
        };
        text.split(" | ").map(parse).collect::<Option<Vec<_>>>()?.into_iter().reduce(Self::or)
    }

    pub(crate) fn occurrence(&self, time: Duration) -> Occurrence {
        (self.name)(SystemTime::UNIX_EPOCH + time)
    }

    pub(crate) fn simulated_time(&self) -> Option<Duration> {
        matches!(self.clock, WallClock::Simulated(..)).then(|| self.clock.now())
    }

    pub(crate) fn time_after(&self, time: Duration) -> Option<Duration> {
        self.times.iter().filter_map(|times| times.after(time)).min().filter(|next| *next < END)
    }

    pub(crate) fn time_at_or_before(&self, time: Duration) -> Option<Duration> {
        self.times.iter().filter_map(|times| times.at_or_before(time)).max()
    }

    /// Counts the scheduled times after `after`, up to and including `last`.
    pub(crate) fn count(&self, after: Duration, last: Duration) -> u64 {
        let count = if let [Times::Every(period)] = &self.times[..] {
            let index = |time: Duration| time.as_millis() / period.as_millis();
            index(last).saturating_sub(index(after))
        } else {
            let times =
                std::iter::successors(self.time_after(after), |time| self.time_after(*time));
            // The limit keeps this from blocking the thread after a very long outage.
            times.take_while(|time| *time <= last).take(100_000).count() as u128
        };
        count.try_into().unwrap_or(u64::MAX)
    }
}

impl fmt::Display for Schedule {
    /// Writes the schedule as in `every 1h`, or `30 2 * * * Europe/Berlin | every 5h`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.times.iter().map(Times::to_string)).join(" | "))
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
        let mut schedule = schedule();
        let began = tokio::time::Instant::now();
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
        let correct = schedule.clock;
        let now = tokio::time::Instant::now();
        schedule.clock = WallClock::Simulated(SystemTime::UNIX_EPOCH + 120 * MINUTE, now);
        assert_eq!(schedule.next().await, at(120));
        schedule.clock = correct;
        assert_eq!(schedule.next().await, at(2));
    }

    #[test]
    fn extreme_periods_do_not_panic() {
        assert_eq!(Schedule::every(Duration::ZERO).to_string(), "every 1ms");
        assert_eq!(Schedule::every(Duration::MAX).after(SystemTime::now()), None);
    }
}
