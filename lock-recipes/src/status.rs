//! Reading and resetting a job's record.

use std::time::{Duration, SystemTime};

use lock_core::observe::RunOutcome;
use lock_core::{Lease, Result, ValueSnapshot};

use crate::job::Job;
use crate::record::{Entry, Record, system_time, unix_millis};

/// The state of a job across all replicas, as returned by [`Job::status`].
///
/// Times come from the store's clock, if it has one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// When this status was read.
    pub now: SystemTime,
    /// The schedule of the replica that started serving the job most recently.
    pub schedule: Option<String>,
    /// The attempt that is running.
    pub running: Option<RunRecord>,
    /// The last attempt that has ended, whatever its outcome.
    pub last: Option<RunRecord>,
    /// The last attempt that succeeded.
    pub last_success: Option<RunRecord>,
    /// When the occurrence of `last` is reconsidered, if it is waiting for a retry.
    pub retry_at: Option<SystemTime>,
    /// The first occurrence that has not been started. It is in the past if the job is behind.
    pub next: Option<SystemTime>,
    /// The time after which the job is [overdue](Self::overdue), unless it has succeeded again.
    pub deadline: Option<SystemTime>,
    /// The number of served occurrences that succeeded.
    pub succeeded: u64,
    /// The number of served occurrences that were attempted and then given up.
    pub failed: u64,
    /// The number of served occurrences that were never attempted. For a cron schedule, one outage
    /// adds at most 100,000.
    pub missed: u64,
}

impl JobStatus {
    /// Returns how long ago the job should have succeeded, or `None` if it is on time.
    ///
    /// A job is overdue from the first scheduled time since its last success, except that a first
    /// attempt may run until the next one. Even a healthy job is overdue for the moment that it
    /// takes to start, so allow some slack before you raise an alert.
    pub fn overdue(&self) -> Option<Duration> {
        self.now.duration_since(self.deadline?).ok().filter(|late| !late.is_zero())
    }
}

/// One attempt at running a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunRecord {
    /// The name of the occurrence, or `None` for [`Job::run_now`].
    pub occurrence: Option<String>,
    /// The number of the attempt, starting at 1, or 0 if only the occurrence's marker was found.
    pub attempt: u32,
    /// The replica's [`note`](crate::JobBuilder::note), or else its host name and process id.
    pub runner: Option<String>,
    /// When the attempt started.
    pub started: Option<SystemTime>,
    /// When the attempt ended or, after a crash, when that was noticed.
    pub ended: Option<SystemTime>,
    /// [`Succeeded`](RunOutcome::Succeeded), [`Failed`](RunOutcome::Failed) or
    /// [`Interrupted`](RunOutcome::Interrupted), or `None` if the attempt is running.
    pub outcome: Option<RunOutcome>,
    /// The first kilobyte of the error message.
    pub error: Option<String>,
}

impl RunRecord {
    fn new(entry: Entry) -> Self {
        let Entry { occurrence, attempt, runner, started, ended, outcome, error } = entry;
        let outcome = outcome.map(|name| {
            let known = [RunOutcome::Succeeded, RunOutcome::Interrupted];
            known.into_iter().find(|one| one.name() == name).unwrap_or(RunOutcome::Failed)
        });
        let (started, ended) = (started.map(system_time), ended.map(system_time));
        Self { occurrence, attempt, runner, started, ended, outcome, error }
    }
}

impl Job {
    /// Reads the job's record, without taking its lock. Any process can call this.
    ///
    /// Returns `None` if the job has no record. One is kept by [`serve`](Self::serve), and by the
    /// other methods with [`record_runs`](crate::JobBuilder::record_runs), for a year after its
    /// last change.
    ///
    /// # Errors
    ///
    /// Returns any error from [`LockClient::value`](lock_core::LockClient::value), or an error if
    /// the value under the job's name is not a job's record.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// async fn is_healthy(job: &lock_recipes::Job) -> lock_core::Result<bool> {
    ///     let slack = Duration::from_secs(15 * 60);
    ///     Ok(job.status().await?.is_some_and(|status| status.overdue() < Some(slack)))
    /// }
    /// ```
    pub async fn status(&self) -> Result<Option<JobStatus>> {
        let snapshot = self.locks.value(&self.name).await?;
        let Some(mut record) = Record::decode(self.name.as_str(), &snapshot)? else {
            return Ok(None);
        };
        let now = self.time_of(&snapshot);
        if let Some(current) = record.current.as_mut().filter(|one| one.retry_at.is_none())
            && self.is_abandoned(&snapshot).await?
        {
            current.interrupt(unix_millis(now), 0);
            record.last = Some(current.run.clone());
        }
        let deadline = record.deadline().map(system_time);
        let retry_at = record.current.as_ref().and_then(|current| current.retry_at);
        let running = record.current.filter(|_| retry_at.is_none()).map(|current| current.run);
        Ok(Some(JobStatus {
            now,
            schedule: record.schedules.into_iter().next().map(|served| served.schedule),
            running: running.map(RunRecord::new),
            last: record.last.map(RunRecord::new),
            last_success: record.last_success.map(RunRecord::new),
            retry_at: retry_at.map(system_time),
            next: record.next.map(system_time),
            deadline,
            succeeded: record.succeeded,
            failed: record.failed,
            missed: record.missed,
        }))
    }

    /// Returns whether the attempt that `snapshot` shows as running has lost the lock.
    async fn is_abandoned(&self, snapshot: &ValueSnapshot) -> Result<bool> {
        let is_free = match self.locks.inspect(&self.name).await {
            Err(error) if error.is_unsupported() => false,
            found => found?.is_free(),
        };
        // The attempt may have ended normally in the meantime.
        Ok(is_free && self.locks.value(&self.name).await?.version() == snapshot.version())
    }

    /// Replaces the job's record with an empty one, whatever is stored under its name.
    ///
    /// This forgets the job's history and any pending retry, and replicas continue with the next
    /// occurrence. Use it after a clock was far ahead, or to repair a damaged record. Markers are
    /// not removed, so an occurrence that has succeeded is not repeated while its marker lasts.
    ///
    /// # Errors
    ///
    /// Fails with [`ErrorKind::Contended`](lock_core::ErrorKind::Contended) if the job is running,
    /// or with any error from the store.
    pub async fn reset(&self) -> Result<()> {
        let reset = self.lock.clone().no_wait().run(async |lease| {
            let mut snapshot = lease.value().await?;
            let now = unix_millis(self.time_of(&snapshot));
            if snapshot.version().map(|version| version.token) > lease.fencing_token() {
                lease.delete_value(&snapshot).await?;
                snapshot = lease.value().await?;
            }
            // Replicas would restore a record that was only deleted.
            Record::default().write(&self.locks, &lease, &snapshot, now).await.map(drop)
        });
        reset.await?
    }

    /// Adds a run that was not served to the record. An error is only logged.
    pub(crate) async fn log_run(
        &self,
        lease: &Lease,
        occurrence: Option<String>,
        took: Duration,
        outcome: RunOutcome,
    ) {
        let write = async {
            let snapshot = lease.value().await?;
            let mut record = Record::decode(self.name.as_str(), &snapshot)?.unwrap_or_default();
            let now = self.time_of(&snapshot);
            let started = unix_millis(now.checked_sub(took).unwrap_or(now));
            let mut run = Entry::start(lease, occurrence, started);
            run.end(outcome, None, unix_millis(now));
            record.log(run);
            record.write(&self.locks, lease, &snapshot, unix_millis(now)).await
        };
        if let Err(error) = write.await {
            tracing::warn!(name = %self.name, %error, "failed to add a run to the job's record");
        }
    }

    fn time_of(&self, snapshot: &ValueSnapshot) -> SystemTime {
        snapshot.now.unwrap_or_else(|| self.locks.clock().wall_time())
    }
}
