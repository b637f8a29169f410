//! Asking the replicas of a served job for one attempt, and waiting for it.

use std::time::Duration;

use lock_core::{Error, ErrorKind, Result};

use crate::control::{Request, unscheduled_name};
use crate::job::Job;
use crate::record::{Record, unix_millis};
use crate::status::RunRecord;

/// How often a caller reads the job's record while it waits.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often the job's lock must have been found free before nobody is taken to be listening. That
/// is 20 seconds, or four times the interval at which a replica looks for requests.
const UNHEARD_POLLS: u32 = 40;

/// How long a caller keeps waiting while the store is unavailable.
const OUTAGE_TOLERANCE: Duration = Duration::from_secs(60);

/// A request for one attempt of a job, from [`Job::request_run`] or [`Job::request_retry`].
///
/// Dropping it does not withdraw the request. If no replica takes it up, it expires ten minutes
/// after the job was free to run.
#[derive(Clone, Debug)]
#[must_use = "only waiting for a request tells whether a replica has taken it up"]
pub struct JobRequest {
    job: Job,
    request: Request,
}

impl Job {
    /// Asks a replica to run the job now, as an occurrence of its own. Any process can call this.
    ///
    /// One of the replicas that [accept requests](crate::JobBuilder::accept_requests) makes one
    /// attempt, after any run in progress and even if the job is paused. The schedule is not
    /// affected, but after a success the job is no longer [overdue](crate::JobStatus::overdue).
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`Conflict`](ErrorKind::Conflict) | no replica has served the job |
    /// | [`Contended`](ErrorKind::Contended) | an earlier request has not been taken up yet |
    /// | any error from the store | if it was unavailable, the request may still be carried out |
    ///
    /// # Examples
    ///
    /// ```
    /// async fn run_by_hand(job: &leasehold::recipes::Job) -> leasehold::Result<()> {
    ///     let run = job.request_run().await?.finished().await?;
    ///     println!("{:?} on {:?}: {:?}", run.outcome, run.runner, run.error);
    ///     Ok(())
    /// }
    /// ```
    pub async fn request_run(&self) -> Result<JobRequest> {
        self.request(|_, id| Ok(unscheduled_name(id))).await
    }

    /// Asks a replica for one more attempt of the occurrence that has failed, in the same way as
    /// [`request_run`](Self::request_run).
    ///
    /// That is the last scheduled occurrence that was attempted or, if it has succeeded, a
    /// requested run that has failed since. Any attempts that the occurrence has left remain.
    ///
    /// # Errors
    ///
    /// As for [`request_run`](Self::request_run). It also fails with [`ErrorKind::Conflict`] if
    /// there is no such occurrence.
    pub async fn request_retry(&self) -> Result<JobRequest> {
        self.request(|record, _| {
            let failed = record.failed_occurrence().map(str::to_owned);
            failed.ok_or_else(|| self.refusal("has no failed occurrence to retry"))
        })
        .await
    }

    async fn request(
        &self,
        occurrence: impl FnOnce(&Record, u64) -> Result<String>,
    ) -> Result<JobRequest> {
        let record = self.observe().await?.map(|(record, _)| record);
        let record = record.filter(|record| !record.schedules.is_empty());
        let record = record.ok_or_else(|| self.refusal("is not served by any replica"))?;
        let request = self.change_control(|control, now| {
            let previous = control.request.as_ref();
            if let Some(pending) = previous.filter(|request| request.is_pending(&record, now)) {
                let message = format!(
                    "the job `{}` has a request for {} that no replica has taken up yet; wait for \
                     it to start or expire",
                    self.name, pending.occurrence
                );
                return Err(Error::new(ErrorKind::Contended, message));
            }
            let used = previous.map_or(0, |request| request.id).max(record.answered);
            let id = now.max(used.saturating_add(1));
            let request = Request { id, at: now, occurrence: occurrence(&record, id)? };
            Ok(control.request.insert(request).clone())
        });
        Ok(JobRequest { request: request.await?, job: self.clone() })
    }

    fn refusal(&self, problem: &str) -> Error {
        Error::new(ErrorKind::Conflict, format!("the job `{}` {problem}", self.name))
    }
}

impl JobRequest {
    /// Returns the name of the occurrence, such as `run-2027-03-29T09:15:02.417Z` for a run outside
    /// the schedule.
    pub fn occurrence(&self) -> &str {
        &self.request.occurrence
    }

    /// Waits until a replica has started the attempt, which may already have ended too.
    ///
    /// An occurrence that turns out to have succeeded is not attempted. The result is then a
    /// success with the [number](RunRecord::attempt) 0.
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`TimedOut`](ErrorKind::TimedOut) | no replica took up the request although the job was idle for 20 seconds, so it was withdrawn |
    /// | [`Conflict`](ErrorKind::Conflict) | a replica declined it, for example because of [`at_least`](crate::JobBuilder::at_least), or the job was reset |
    /// | any error from the store | an outage is waited out for a minute; the request may still be carried out |
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future does not withdraw the request.
    pub async fn started(&self) -> Result<RunRecord> {
        self.wait_until(|_| true).await
    }

    /// Waits until the attempt has ended. **Check its [`outcome`](RunRecord::outcome)**, because
    /// work that fails is not an error here.
    ///
    /// # Errors
    ///
    /// As for [`started`](Self::started).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future does not stop the attempt.
    pub async fn finished(&self) -> Result<RunRecord> {
        self.wait_until(|run| run.outcome.is_some()).await
    }

    async fn wait_until(&self, is_awaited: fn(&RunRecord) -> bool) -> Result<RunRecord> {
        let (clock, mut free_polls) = (self.job.locks.clock(), 0);
        let mut reachable_at = clock.now();
        loop {
            match self.poll(&mut free_polls).await {
                Ok(Some(run)) if is_awaited(&run) => return Ok(run),
                Ok(_) => reachable_at = clock.now(),
                Err(error)
                    if error.is_unavailable()
                        && clock.now().since(reachable_at) < OUTAGE_TOLERANCE => {}
                Err(error) => return Err(error),
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the attempt if it has started, and withdraws a request that nobody has heard.
    async fn poll(&self, free_polls: &mut u32) -> Result<Option<RunRecord>> {
        let Self { job, request } = self;
        let (record, now) = job.observe().await?.unwrap_or_default();
        if record.answered >= request.id {
            return self.answer(record).map(Some);
        }
        let has_expired = !request.is_pending(&record, now);
        if record.running().is_none() && job.is_free().await?.unwrap_or(true) {
            *free_polls += 1;
        }
        if has_expired || *free_polls > UNHEARD_POLLS && self.withdraw().await? {
            let message = format!(
                "no replica of the job `{}` took up the request, so it was withdrawn; check that \
                 one is running, accepts requests and may read the key `{}`",
                job.name,
                job.control_key()
            );
            return Err(Error::new(ErrorKind::TimedOut, message));
        }
        Ok(None)
    }

    /// Finds the attempt in a record that has answered this request.
    fn answer(&self, record: Record) -> Result<RunRecord> {
        let Self { job, request } = self;
        let run = match record.requested.filter(|requested| requested.id == request.id) {
            Some(requested) => match requested.declined {
                Some(why) => return Err(job.refusal(&format!("declined the request: {why}"))),
                None => Some(requested.run),
            },
            // Another request has been answered since.
            None => record.history.into_iter().find(|run| {
                run.occurrence.as_ref() == Some(&request.occurrence)
                    && run.started >= Some(request.at)
            }),
        };
        let problem = "no longer has the request, because it was withdrawn or the job was reset";
        run.map(RunRecord::new).ok_or_else(|| job.refusal(problem))
    }

    /// Marks the request as answered, unless a replica has taken it up or may be about to.
    async fn withdraw(&self) -> Result<bool> {
        let Self { job, request } = self;
        let withdraw = job.lock.clone().no_wait().run(async |lease| {
            let seen = lease.value().await?;
            let mut record = Record::decode(job.name.as_str(), &seen)?.unwrap_or_default();
            if record.answered >= request.id {
                return Ok(false);
            }
            record.answered = request.id;
            record.write(&job.locks, &lease, &seen, unix_millis(job.time_of(&seen))).await?;
            Ok(true)
        });
        match withdraw.await {
            Err(error) if error.is_held_by_another() => Ok(false),
            withdrawn => withdrawn?,
        }
    }
}
