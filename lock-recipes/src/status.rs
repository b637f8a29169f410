//! Reading and resetting a job's record.

use std::time::{Duration, SystemTime};

use lock_core::observe::RunOutcome;
use lock_core::{Lease, Result, ValueSnapshot};

use crate::control::Control;
use crate::job::Job;
use crate::pause::JobPause;
use crate::record::{Entry, Millis, Record, system_time, unix_millis};
use crate::request::PendingRequest;
use crate::stored::make_writable;

/// The state of a job across all replicas, as returned by [`Job::status`].
///
/// Times come from the store's clock, if it has one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// When this status was read.
    pub now: SystemTime,
    /// The job's schedule. If replicas have different ones, this is the one that was last seen in
    /// use.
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
    /// The time after which the job is [overdue](Self::overdue), unless it has succeeded again. A
    /// paused job has none.
    pub deadline: Option<SystemTime>,
    /// The number of scheduled occurrences that succeeded.
    pub succeeded: u64,
    /// The number of scheduled occurrences that were given up, and have not succeeded since.
    pub failed: u64,
    /// The number of scheduled occurrences that were never attempted. For a cron schedule, one
    /// outage adds at most 100,000.
    pub missed: u64,
    /// The number of scheduled occurrences that were skipped because the job was paused.
    pub paused: u64,
    /// The [pause](Job::pause) that is in force.
    pub pause: Option<JobPause>,
    /// The last 20 attempts that have ended, with the latest first. Their errors and runners are
    /// cut to 200 bytes.
    pub history: Vec<RunRecord>,
    /// The [request](Job::request_run) that is waiting for a replica.
    pub request: Option<PendingRequest>,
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
    pub(crate) fn new(entry: Entry) -> Self {
        let Entry { occurrence, attempt, runner, started, ended, outcome, error } = entry;
        let outcome = outcome.map(|name| {
            let known = [RunOutcome::Succeeded, RunOutcome::Interrupted];
            known.into_iter().find(|one| one.name() == name).unwrap_or(RunOutcome::Failed)
        });
        let started = started.map(system_time);
        let ended = ended.map(system_time);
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
    /// async fn is_healthy(job: &leasehold::recipes::Job) -> leasehold::Result<bool> {
    ///     let slack = Duration::from_mins(15);
    ///     Ok(job.status().await?.is_some_and(|status| status.overdue() < Some(slack)))
    /// }
    /// ```
    pub async fn status(&self) -> Result<Option<JobStatus>> {
        let Some((record, now)) = self.observe().await? else { return Ok(None) };
        let control = match self.read_control().await {
            // Replicas ignore it too if they cannot read it.
            Err(error) if !error.is_unavailable() => Control::default(),
            control => control?,
        };

        let pause = control.pause(now).map(|pause| JobPause {
            reason: pause.reason.clone(),
            since: system_time(pause.since),
            until: pause.until.map(system_time),
        });
        let request = control.visible_request(&record, now).map(|request| PendingRequest {
            occurrence: request.occurrence.clone(),
            since: system_time(request.made()),
        });

        Ok(Some(JobStatus {
            now: system_time(now),
            running: record.running().map(|(_, run)| RunRecord::new(run.clone())),
            deadline: control.deadline(record.deadline(), now).map(system_time),
            schedule: record.schedules.into_iter().next().map(|served| served.schedule),
            last: record.last.map(RunRecord::new),
            last_success: record.last_success.map(RunRecord::new),
            retry_at: record.current.and_then(|current| current.retry_at).map(system_time),
            next: record.next.map(system_time),
            succeeded: record.succeeded,
            failed: record.failed,
            missed: record.missed,
            paused: record.paused,
            pause,
            request,
            history: record.history.into_iter().rev().map(RunRecord::new).collect(),
        }))
    }

    /// Reads the record and the time. An attempt that has lost the lock is shown as interrupted.
    pub(crate) async fn observe(&self) -> Result<Option<(Record, Millis)>> {
        let snapshot = self.locks.value(&self.name).await?;
        let Some(mut record) = Record::decode(self.name.as_str(), &snapshot)? else {
            return Ok(None);
        };
        let now = unix_millis(self.time_of(&snapshot));
        // The attempt may have ended normally in the meantime.
        if record.running().is_some()
            && self.is_free().await? == Some(true)
            && self.locks.value(&self.name).await?.version() == snapshot.version()
        {
            while record.running().is_some() {
                record.interrupt(now, 0);
            }
        }
        Ok(Some((record, now)))
    }

    /// Returns whether nobody holds the job's lock, if the store can tell.
    pub(crate) async fn is_free(&self) -> Result<Option<bool>> {
        match self.locks.inspect(&self.name).await {
            Err(error) if error.is_unsupported() => Ok(None),
            found => Ok(Some(found?.is_free())),
        }
    }

    /// Replaces the job's record with an empty one, whatever is stored under its name.
    ///
    /// This forgets the job's history and any pending retry or request, and replicas continue with
    /// the next occurrence. A [pause](Self::pause) stays in force.
    ///
    /// Use it after a clock was far ahead, or to repair a damaged record. Markers are
    /// not removed, so an occurrence that has succeeded is not repeated while its marker lasts.
    ///
    /// # Errors
    ///
    /// Fails with [`ErrorKind::Contended`](lock_core::ErrorKind::Contended) if the job is running,
    /// or with any error from the store.
    pub async fn reset(&self) -> Result<()> {
        let reset = self.lock.clone().no_wait().run(async |lease| {
            let snapshot = lease.value().await?;
            let now = unix_millis(self.time_of(&snapshot));
            let old = Record::decode(self.name.as_str(), &snapshot).unwrap_or_default();
            let snapshot = make_writable(&lease, snapshot).await?;
            // Replicas would restore a record that was only deleted.
            let mut record = Record::after_reset(old.as_ref(), now);
            record.write(&self.locks, &lease, &snapshot, now).await.map(drop)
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

    pub(crate) fn time_of(&self, snapshot: &ValueSnapshot) -> SystemTime {
        snapshot.now.unwrap_or_else(|| self.locks.clock().wall_time())
    }
}
