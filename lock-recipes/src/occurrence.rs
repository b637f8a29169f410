//! The instants of a schedule.

use std::fmt;
use std::time::{Duration, SystemTime};

/// One of the instants at which a job is due, under the same name on every replica.
///
/// # Examples
///
/// ```
/// use std::time::{Duration, SystemTime};
///
/// use lock_recipes::Occurrence;
///
/// let three_o_clock = SystemTime::UNIX_EPOCH + Duration::from_secs(3 * 60 * 60);
/// assert_eq!(Occurrence::at(three_o_clock).to_string(), "1970-01-01T03:00:00Z");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Occurrence(String);

impl Occurrence {
    /// Takes the time that the schedule says. **Do not take the present time**: each replica reads
    /// another one, so each would run the job.
    pub fn at(scheduled: SystemTime) -> Self {
        /// The end of the year 9999, after which that format ends.
        const END: Duration = Duration::from_secs(253_402_300_800);
        Self(match scheduled.duration_since(SystemTime::UNIX_EPOCH) {
            Ok(since) if since < END => humantime::format_rfc3339(scheduled).to_string(),
            Ok(since) => format!("{since:?} after 1970"),
            Err(before) => format!("{:?} before 1970", before.duration()),
        })
    }

    /// Takes the latest start of a period by the clock of this replica. Periods are counted from
    /// 1970 in UTC, so those of a day begin at midnight in UTC.
    ///
    /// Use it if a scheduler does not tell the scheduled time, and starts each run in a task of its
    /// own. **In a loop that waits for each run, use a [`Schedule`].** Otherwise, a time is lost
    /// while the loop waits.
    ///
    /// **Do not use it for a daily schedule in local time.** When the clocks change, two of its
    /// runs can be in one day of UTC. Use [`named`](Self::named) with the local date.
    ///
    /// A period below a millisecond counts as one.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use lock_recipes::Occurrence;
    ///
    /// let hour = Occurrence::every(Duration::from_secs(60 * 60));
    /// assert!(hour.to_string().ends_with(":00:00Z"));
    /// ```
    pub fn every(period: Duration) -> Self {
        Self::at(SystemTime::UNIX_EPOCH + latest(now(), period))
    }

    /// Takes a name that the scheduler gave to the run, such as that of a Job which a Kubernetes
    /// `CronJob` has made.
    pub fn named(name: impl Into<String>) -> Self {
        Self(name.into())
    }
}

/// Returns the time of day, since 1970.
fn now() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// Returns the latest start of a period.
fn latest(now: Duration, period: Duration) -> Duration {
    let period = period.as_millis().max(1);
    let latest = now.as_millis() / period * period;
    Duration::from_millis(u64::try_from(latest).unwrap_or(u64::MAX))
}

/// Tells the times at which a job is due, one after the other, and leaves out none.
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
///     let mut schedule = Schedule::every(Duration::from_secs(60));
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
    /// The start of the next period, since 1970.
    next: Duration,
}

impl Schedule {
    /// Older times are left out after a long pause, because the store may have forgotten them.
    const OLDEST: Duration = Duration::from_secs(24 * 60 * 60);

    /// Begins with the next start of a period. Periods are counted from 1970 in UTC.
    ///
    /// A period below a millisecond counts as one.
    pub fn every(period: Duration) -> Self {
        let period = period.max(Duration::from_millis(1));
        Self { period, next: latest(now(), period).saturating_add(period) }
    }

    /// Waits until the job is due, by the clock of this replica.
    ///
    /// If that was while the caller was busy, it returns at once. After a pause of more than a day,
    /// it goes on with the times of the last day.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no time of the schedule.
    pub async fn next(&mut self) -> Occurrence {
        loop {
            let now = now();
            let oldest = latest(now.saturating_sub(Self::OLDEST), self.period);
            self.next = self.next.max(oldest);
            match self.next.checked_sub(now) {
                // The clock may be set meanwhile.
                Some(rest) if !rest.is_zero() => {
                    tokio::time::sleep(rest.min(Duration::from_secs(1))).await;
                }
                _ => {
                    let due = SystemTime::UNIX_EPOCH + self.next;
                    self.next = self.next.saturating_add(self.period);
                    return Occurrence::at(due);
                }
            }
        }
    }
}

impl fmt::Display for Occurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn j1_no_time_makes_it_panic() {
        let year = Duration::from_secs(366 * 24 * 60 * 60);
        let old = Occurrence::at(SystemTime::UNIX_EPOCH - year);
        let late = Occurrence::at(SystemTime::UNIX_EPOCH + year * 8_100);
        assert!(old != late && old.to_string().ends_with("before 1970"));
        assert_eq!(Occurrence::every(Duration::MAX), Occurrence::at(SystemTime::UNIX_EPOCH));
        let _ = Occurrence::every(Duration::ZERO);
        let _ = (Schedule::every(Duration::ZERO), Schedule::every(Duration::MAX));
    }

    #[tokio::test]
    async fn j1_a_schedule_leaves_out_no_time() {
        let period = Duration::from_millis(20);
        let mut schedule = Schedule::every(period);
        let first = schedule.next;
        tokio::time::sleep(5 * period).await; // as when a run takes long
        for number in 0..8 {
            let due = schedule.next().await;
            assert_eq!(due, Occurrence::at(SystemTime::UNIX_EPOCH + first + period * number));
            assert!(now() >= first + period * number, "too early");
        }
        schedule.next = Duration::ZERO; // as after a pause of years
        let _ = schedule.next().await;
        assert!(now() - schedule.next <= Schedule::OLDEST);
    }
}
