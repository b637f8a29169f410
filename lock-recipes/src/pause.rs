//! Pausing and resuming a served job.

use std::time::{Duration, SystemTime};

use lock_core::{Error, ErrorKind, Result};

use crate::control::WRITE_WAIT;
use crate::job::Job;
use crate::record::{MAX_TEXT, RECORD_TTL, Record, millis, unix_millis};
use crate::stored::truncated;

/// How long to wait for the job's lock in order to notify the replicas. Anything that holds it for
/// longer is a run, which notifies them when it ends.
const NOTIFY_WAIT: Duration = Duration::from_secs(1);

/// A pause of a served job, as part of its [status](crate::JobStatus).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobPause {
    /// The first kilobyte of the reason that was passed to [`Job::pause`].
    pub reason: String,
    /// When the pause began.
    pub since: SystemTime,
    /// When the pause ends by itself.
    pub until: Option<SystemTime>,
}

impl Job {
    /// Stops all replicas that [serve](Self::serve) the job from starting attempts, until
    /// [`resume`](Self::resume) is called or the time `until` has come. Any process can call this.
    ///
    /// A run that is in progress, or just starting, goes on. Occurrences that fall into the pause
    /// are counted as [paused](crate::JobStatus::paused) and never caught up, and the job is not
    /// overdue meanwhile. If the job is already paused, this replaces the reason and the end.
    ///
    /// **The pause does not stop** [requests](Self::request_run), [`run`](Self::run),
    /// [`run_now`](Self::run_now), or replicas of a version without this method. It is kept for up
    /// to a year. If the store loses the pause or its end, a replica that has seen it restores it.
    ///
    /// # Errors
    ///
    /// Fails with [`ErrorKind::Invalid`] if `until` is not within the next year, or with any error
    /// from the store. If the store was unavailable, the job may or may not be paused.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    ///
    /// async fn begin_maintenance(job: &leasehold::recipes::Job) -> leasehold::Result<()> {
    ///     let until = SystemTime::now() + Duration::from_hours(2);
    ///     job.pause("the database is being upgraded", Some(until)).await
    /// }
    /// ```
    pub async fn pause(&self, reason: impl Into<String>, until: Option<SystemTime>) -> Result<()> {
        let reason = truncated(reason.into(), MAX_TEXT);
        let until = until.map(unix_millis);
        self.change_control(WRITE_WAIT, |control, now| {
            if until.is_some_and(|until| until <= now) {
                let message = "the end of the pause has passed; choose a later time, or none";
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            if until.is_some_and(|until| until - now > millis(RECORD_TTL)) {
                let message = "a pause is kept for at most 365 days; choose an earlier end";
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            control.start_pause(reason, until, now);
            Ok(())
        })
        .await?;
        self.notify_replicas().await;
        Ok(())
    }

    /// Ends a [pause](Self::pause), and returns whether the job was paused.
    ///
    /// The job continues with its next occurrence, or with a retry that the pause has held back.
    ///
    /// # Errors
    ///
    /// Returns any error from the store.
    pub async fn resume(&self) -> Result<bool> {
        let was_paused =
            self.change_control(WRITE_WAIT, |control, now| Ok(control.end_pause(now))).await?;
        if was_paused {
            self.notify_replicas().await;
        }
        Ok(was_paused)
    }

    /// Gives the record a new version, which makes idle replicas read the pauses.
    ///
    /// They do that before each attempt anyway, so a failure only leaves their metrics behind.
    async fn notify_replicas(&self) {
        let touch = self.lock.clone().wait_at_most(NOTIFY_WAIT).run(async |lease| {
            let seen = lease.value().await?;
            if let Some((_, bytes)) = Record::decode(self.name.as_str(), &seen)?.zip(seen.bytes()) {
                lease.set_value(&seen, bytes, RECORD_TTL).await?;
            }
            Ok(())
        });
        if let Err(error) = touch.await.and_then(|written| written) {
            tracing::debug!(name = %self.name, %error, "did not notify the job's replicas");
        }
    }
}
