//! Serving a job: the loop that each replica runs for the life of the service.
//!
//! A served job has a record as well as markers, because markers cannot say what is due or how
//! often it was attempted. Markers remain the proof of success. Releases before 2026-12-26 stored
//! nothing else, and a marker can still be written after a successor has taken over the record.
//!
//! Replicas poll the record instead of queueing for the lock, so that calls cannot pile up behind a
//! slow run.

mod attempt;
mod deference;
mod job_run;
mod late;
mod ledger;
mod memory;
mod operators;
mod plan;
mod reports;
mod schedules;
mod turn;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use lock_core::__client::jitter;
use lock_core::clock::{Clock, Moment};
use lock_core::{CancellationToken, Capability, Error, ErrorKind, Result, ValueSnapshot};

use self::attempt::Recording;
pub use self::job_run::JobRun;
use self::memory::{Memory, Stored};
use self::operators::Inbox;
pub use self::plan::CatchUp;
pub(crate) use self::plan::Policy;
use self::plan::{Now, Plan, Step};
use crate::job::Job;
use crate::record::{Entry, Millis, Record, millis, unix_millis};
use crate::schedule::Schedule;
use crate::work::Work;

/// The longest time between two reads of the record, since any clock may be set in the meantime.
/// It is also the shortest time between two reports of an error.
const MINUTE: Duration = Duration::from_secs(60);

impl Job {
    /// Runs `work` once per occurrence of `schedule`, across all replicas that serve this job.
    ///
    /// This returns only after the [cancellation token](crate::JobBuilder::cancelled_by) was
    /// cancelled, or if it cannot start.
    ///
    /// | event | effect |
    /// |---|---|
    /// | no replica is running at the scheduled time, or the store is down | the latest occurrence is [caught up](crate::JobBuilder::catch_up), [until the next one is due](crate::JobBuilder::start_within) |
    /// | a run takes longer than the period | the latest occurrence follows it, and the others are missed |
    /// | the work fails, panics or exceeds [`at_most`](crate::JobBuilder::at_most) | it is retried after a backoff, up to three [attempts](crate::JobBuilder::attempts), by another replica if there is one |
    /// | the replica crashes or loses the lock | the same, on any replica |
    /// | the replica shuts down | the work gets its grace period, after which another replica starts it again |
    /// | the job is new, or its schedule has changed | it starts with the next occurrence |
    /// | the job is [paused](Self::pause) | its occurrences are skipped, and not caught up |
    ///
    /// **The work can run twice** if the replica crashes or loses the lock between finishing it and
    /// recording that. Make it idempotent, or allow only one attempt.
    ///
    /// The work's error is logged, and stored for [`status`](Self::status) where anyone who can
    /// read the store can see it.
    ///
    /// # Errors
    ///
    /// Fails at the start if the store lacks [`Capability::Values`], rejects the login, or has
    /// something other than a job's record under the job's name. An unavailable store is waited
    /// for. Once the job is being served, every error is reported as
    /// [`RecipeEvent::Retrying`](lock_core::observe::RecipeEvent::Retrying) and retried.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work, which counts as a crash. Work that has already succeeded
    /// is still recorded.
    ///
    /// # Examples
    ///
    /// The work is called once per attempt, and can borrow what it needs. To move data into it,
    /// change a captured variable or spawn the job, use [`serve_owned`](Self::serve_owned). The
    /// work's error type has to be known, which is simplest if it ends in a function call.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use leasehold::recipes::{Job, Schedule};
    /// use leasehold::{CancellationToken, LockClient};
    ///
    /// async fn clean_up(locks: &LockClient, stop: CancellationToken) -> leasehold::Result<()> {
    ///     let grace = Duration::from_secs(20);
    ///     let job = Job::builder(locks, "clean-up").cancelled_by(stop, grace).build()?;
    ///     let hourly = Schedule::every(Duration::from_hours(1));
    ///     job.serve(hourly, async |run| {
    ///         println!("cleaning up for {}", run.occurrence());
    ///         std::io::Result::Ok(())
    ///     })
    ///     .await
    /// }
    /// ```
    pub async fn serve<E, W, F>(&self, schedule: Schedule, mut work: W) -> Result<()>
    where
        W: FnMut(JobRun) -> F,
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        self.locks.require([Capability::Fencing, Capability::Values])?;

        let mut server = Server::new(self, schedule);
        let mut is_serving = false;
        while !server.shutdown.is_cancelled() {
            let wait = match server.cycle(&mut work).await {
                Ok(wait) => {
                    is_serving = true;
                    wait
                }
                Err(error) if is_serving || is_transient(&error) => {
                    server.report_error(error);
                    server.report_unconfirmed_state();
                    server.poll_interval()
                }
                Err(error) => {
                    // The caller has probably spawned this call, and may never see the result.
                    tracing::error!(name = %self.name, %error, "failed to start serving the job");
                    return Err(error);
                }
            };

            server.shutdown.clone().run_until_cancelled(server.idle(wait)).await;
        }
        Ok(())
    }

    /// Like [`serve`](Self::serve), but returns a future that owns a clone of the job, so that it
    /// can be spawned.
    ///
    /// The closure may own its data and change it from one attempt to the next. See
    /// [Closures](crate#closures) if the compiler rejects yours.
    ///
    /// # Errors
    ///
    /// As for [`serve`](Self::serve). The error is also logged, in case nobody awaits the task.
    ///
    /// # Cancel safety
    ///
    /// See [`serve`](Self::serve).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::sync::Arc;
    ///
    /// use leasehold::recipes::{Job, Schedule};
    /// use tokio::task::JoinHandle;
    ///
    /// fn start(job: &Job, nightly: Schedule, db: Arc<Db>) -> JoinHandle<leasehold::Result<()>> {
    ///     tokio::spawn(job.serve_owned(nightly, async move |_run| db.clean_up().await))
    /// }
    /// # struct Db;
    /// # impl Db { async fn clean_up(&self) -> std::io::Result<()> { Ok(()) } }
    /// ```
    #[doc(alias = "spawn")]
    pub fn serve_owned<E, W>(
        &self,
        schedule: Schedule,
        work: W,
    ) -> impl Future<Output = Result<()>> + use<E, W>
    where
        W: AsyncFnMut(JobRun) -> Result<(), E>,
        E: Display,
    {
        let job = self.clone();
        let work = Work::new(work);
        async move { job.serve(schedule, |run| work.call(run)).await }
    }
}

/// Waits until `delay` after a shutdown has been noticed.
async fn after(shutdown: &CancellationToken, clock: &Arc<dyn Clock>, delay: Duration) {
    shutdown.cancelled().await;
    clock.sleep(delay).await;
}

fn is_transient(error: &Error) -> bool {
    error.is_unavailable() || error.is_lost() || error.is_conflict()
}

/// One replica's state while it serves a job.
struct Server<'a> {
    job: &'a Job,
    plan: Plan,
    shutdown: CancellationToken,
    /// When this call began.
    began: Moment,
    /// Whether this call's schedule has been registered in the record.
    is_registered: bool,
    /// The store's time at the last read, and when this replica received it.
    store_time: Option<(Millis, Moment)>,
    /// Whether the job's state has been reported, and so must be kept up to date.
    has_reported: bool,
    memory: Memory,
    inbox: Inbox,
    /// This replica's last attempt, unless it succeeded.
    attempted: Option<Entry>,
    /// The task that records the end of an attempt, which outlives the lock.
    recording: Option<Recording>,
    next_error_report: Moment,
}

/// The record as it was last read or written.
struct View {
    snapshot: ValueSnapshot,
    record: Record,
    /// How the store's record compared with `record`.
    stored: Stored,
}

impl<'a> Server<'a> {
    fn new(job: &'a Job, schedule: Schedule) -> Self {
        Self {
            plan: Plan::new(schedule, job.policy),
            shutdown: job.shutdown.clone().unwrap_or_default(),
            began: job.locks.clock().now(),
            is_registered: false,
            store_time: None,
            has_reported: false,
            memory: Memory::default(),
            inbox: Inbox::default(),
            attempted: None,
            recording: None,
            next_error_report: Moment::default(),
            job,
        }
    }

    /// Does what is due, and returns how long to wait before the next cycle.
    async fn cycle<E, W, F>(&mut self, work: &mut W) -> Result<Duration>
    where
        W: FnMut(JobRun) -> F,
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        let view = self.read().await?;
        let is_idle = matches!(self.step(&view), Step::Wait(_));
        self.refresh_control(is_idle).await?;
        let now = self.now();
        self.report_state();
        self.check_clock(&view.record, now);

        // Take the lock only if there is something to write or to run.
        if !self.must_write(&view)
            && let Step::Wait(wait) | Step::Hold(wait) = self.step(&view)
        {
            return Ok(wait);
        }

        // Shutdown is handled inside, so that the attempt is recorded before the lock is released.
        let lock = self.job.lock.clone().no_wait();
        // Boxed, because unoptimized callers copy this future on their stack several times.
        let turn = Box::pin(lock.run(|lease| Box::pin(self.turn(lease, work)))).await;
        self.finish_recording().await;

        match turn {
            Err(error) if error.is_held_by_another() => {
                self.keep_request_waiting().await;
                let next = self.plan.after(now.due).unwrap_or(Millis::MAX);
                let until_next = Duration::from_millis(next.saturating_sub(now.due));
                Ok(self.poll_interval().min(until_next))
            }
            turn => turn?,
        }
    }

    async fn read(&mut self) -> Result<View> {
        let snapshot = self.job.locks.value(&self.job.name).await?;
        self.store_time = snapshot.now.map(|now| (unix_millis(now), self.job.locks.clock().now()));
        let stored = self.memory.update(self.job.name.as_str(), &snapshot, self.now().shared)?;
        let view = View { snapshot, record: self.memory.record().clone(), stored };
        if view.stored != Stored::Unchanged {
            self.inbox.invalidate();
        }
        // Any of several schedules may not have been served for a long time.
        if view.record.schedules.len() == 1 && self.plan.position(&view.record).is_some() {
            self.is_registered = true;
        }
        Ok(view)
    }

    /// Whether the stored record lacks this replica's schedule, or something that it knows.
    fn must_write(&self, view: &View) -> bool {
        matches!(view.stored, Stored::Incomplete | Stored::Lost)
            || !self.is_registered
            || self.plan.position(&view.record).is_none()
            || self.plan.must_announce(&view.record)
    }

    fn step(&self, view: &View) -> Step {
        let record = &view.record;
        let deference = self.spacing_beyond_backoff(record).saturating_add(self.deference(record));
        let step = self.plan.step(record, &self.inbox.control, deference, self.now());
        // The schedule must not overtake a request, so a replica with an attempt due defers to
        // none.
        let is_due = matches!(step, Step::Start(_) | Step::Retry);
        match (step, self.until_request(record, !is_due)) {
            (Step::Recover, _) => Step::Recover,
            (_, Some(Duration::ZERO)) => Step::Request,
            (Step::Wait(wait) | Step::Hold(wait), Some(until)) => Step::Wait(wait.min(until)),
            (step, _) => step,
        }
    }

    fn now(&self) -> Now {
        if let Some(now) = self.plan.schedule.simulated_time().map(millis) {
            return Now { shared: now, due: now };
        }
        let clock = self.job.locks.clock();
        let own = unix_millis(clock.wall_time());
        let advanced = |(time, at): (Millis, _)| time.saturating_add(millis(clock.now().since(at)));
        let shared = self.store_time.map_or(own, advanced);
        Now { shared, due: shared.min(own) }
    }

    /// Returns when this call began.
    fn began(&self) -> Millis {
        let elapsed = self.job.locks.clock().now().since(self.began);
        self.now().shared.saturating_sub(millis(elapsed))
    }

    /// Returns when this call began, unless its schedule has been registered since.
    fn unregistered_since(&self) -> Option<Millis> {
        (!self.is_registered).then(|| self.began())
    }

    /// Reports a record from the future, which would otherwise silence the job without a trace.
    fn check_clock(&mut self, record: &Record, now: Now) {
        let ahead =
            Duration::from_secs(self.plan.reached(record).saturating_sub(now.shared) / 1000);
        if ahead > MINUTE {
            let message = format!(
                "the job has already reached a time {} from now, so a clock is or was wrong; it \
                 will not run until then, unless it is reset",
                humantime::format_duration(ahead)
            );
            self.report_error(Error::new(ErrorKind::Corrupt, message));
        }
    }

    /// Returns how long to wait for a lock that is held, or for a store that is failing.
    fn poll_interval(&self) -> Duration {
        let interval = self.plan.policy.min_backoff / 2;
        let interval = interval.clamp(Duration::from_millis(100), Duration::from_secs(5));
        interval.mul_f64(0.5 + jitter(&self.job.locks) / 2.0)
    }
}
