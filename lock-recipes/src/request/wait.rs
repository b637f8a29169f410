//! Waiting for a request, and withdrawing it.

use std::time::Duration;

use lock_core::{Error, ErrorKind, Result};

use super::JobRequest;
use crate::control::{Control, WRITE_WAIT};
use crate::record::{Record, unix_millis};
use crate::status::RunRecord;

/// How often a caller reads the job's record while it waits.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often the job's lock must have been found free before nobody is taken to be listening. That
/// is 20 seconds, or four times the interval at which a replica looks for requests.
const UNHEARD_POLLS: u32 = 40;

/// How long a caller keeps waiting while the store is unavailable.
const OUTAGE_TOLERANCE: Duration = Duration::from_secs(60);

const GONE: &str = "no longer has the request, because it was withdrawn or the job was reset";

/// What one wait has seen so far.
#[derive(Default)]
struct Progress {
    /// How often the job's lock was free while the request was pending.
    free_polls: u32,
    has_started: bool,
}

impl JobRequest {
    /// Waits until a replica has started the attempt, which may already have ended too.
    ///
    /// While the job is busy, this waits for as long as that takes.
    ///
    /// An occurrence that turns out to have succeeded is not attempted. The result is then a
    /// success with the [number](RunRecord::attempt) 0.
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`TimedOut`](ErrorKind::TimedOut) | no replica took up the request although the job was idle for 20 seconds, so it was withdrawn |
    /// | [`Conflict`](ErrorKind::Conflict) | a replica declined it, for example because of [`at_least`](crate::JobBuilder::at_least), it was withdrawn, or the job was reset |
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

    /// Withdraws the request, and returns whether it was still waiting for a replica.
    ///
    /// After `true`, the request is never carried out. After `false`, a replica has taken it up or
    /// it had already been withdrawn, and [`started`](Self::started) tells which. An attempt that
    /// has started cannot be stopped.
    ///
    /// # Errors
    ///
    /// Returns any error from the store. The request may then still be carried out.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the request may or may not be withdrawn.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// async fn run_soon_or_never(job: &leasehold::recipes::Job) -> leasehold::Result<()> {
    ///     let request = job.request_run().await?;
    ///     let started = tokio::time::timeout(Duration::from_secs(60), request.started()).await;
    ///     if started.is_err() && request.withdraw().await? {
    ///         println!("the job was busy, so the request was withdrawn");
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub async fn withdraw(&self) -> Result<bool> {
        let Self { job, request } = self;
        if job.read_control().await?.has_dropped(request.id) {
            return Ok(false);
        }
        match self.withdraw_from_record().await {
            Err(error) if error.is_held_by_another() => {}
            withdrawn => return withdrawn,
        }
        let withdraw =
            job.change_control(WRITE_WAIT, |control, _| Ok(control.withdraw(request.id)));
        // A replica that may only read the request answers it without marking it as taken.
        Ok(withdraw.await? && job.observe().await?.unwrap_or_default().0.answered < request.id)
    }

    /// Marks the request as answered. This needs the job's lock, and so binds every replica.
    async fn withdraw_from_record(&self) -> Result<bool> {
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
        withdraw.await?
    }

    async fn wait_until(&self, is_awaited: fn(&RunRecord) -> bool) -> Result<RunRecord> {
        let clock = self.job.locks.clock();
        let mut progress = Progress::default();
        let mut reachable_at = clock.now();
        loop {
            match self.poll(&mut progress).await {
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

    /// Returns the attempt if it has started. Otherwise, this renews a request that waits for a
    /// busy job, and withdraws one that nobody has heard.
    async fn poll(&self, progress: &mut Progress) -> Result<Option<RunRecord>> {
        let Self { job, request } = self;

        // This is read first, because a request that has been answered may then be replaced.
        let control =
            if progress.has_started { Control::default() } else { job.read_control().await? };
        let (record, now) = job.observe().await?.unwrap_or_default();

        progress.has_started = record.answered >= request.id;
        if progress.has_started {
            return self.answer(record).map(Some);
        }
        if control.has_dropped(request.id) {
            return Err(job.refusal(GONE));
        }

        // Only polls that find the job idle suggest that no replica is listening.
        let stored = control.request.filter(|stored| stored.id == request.id);
        if record.running().is_none() && job.is_free().await?.unwrap_or(true) {
            progress.free_polls += 1;
        } else if stored.as_ref().is_some_and(|stored| stored.needs_renewal(now)) {
            job.renew_request(request.id).await;
        }

        let has_expired = stored.is_some_and(|stored| stored.has_expired(now));
        if (has_expired || progress.free_polls > UNHEARD_POLLS) && self.withdraw().await? {
            let message = format!(
                "no replica of the job `{}` took up the request, so it was withdrawn; check that \
                 one is running, was built with `accept_requests`, and may read the key `{}`",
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
            None => record
                .history
                .into_iter()
                .find(|run| run.is_for(&request.occurrence) && run.started >= Some(request.at)),
        };
        run.map(RunRecord::new).ok_or_else(|| job.refusal(GONE))
    }
}
