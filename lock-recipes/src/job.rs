//! Jobs, and running a single occurrence of one.

mod builder;
mod give_up;
mod spacing;

use std::any::Any;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::{Pin, pin};
use std::slice;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use lock_core::__client::{Hosting, check_seen_loss, has_task_panicked, jitter, run_work};
use lock_core::clock::Moment;
use lock_core::observe::{RecipeEvent, RunOutcome};
use lock_core::{Acquire, CancellationToken, Error, ErrorKind, Lease, LockClient, LockKey, Result};

pub use self::builder::JobBuilder;
pub(crate) use self::spacing::Spacing;
use crate::denials::Denials;
use crate::markers::{Marker, max_ttl};
use crate::occurrence::Occurrence;
use crate::outcome::{Ended, Finished, Run, Skipped, Success};
use crate::serve::Policy;

/// The most that is added to a long lease to allow for differences between clocks.
const MAX_CLOCK_MARGIN: Duration = Duration::from_secs(60);

/// A scheduled job that every replica knows, and that one of them runs for each [`Occurrence`].
///
/// | you want | use |
/// |---|---|
/// | the job to follow a schedule, with catch-up and a limited number of attempts | [`serve`](Self::serve) |
/// | the same in a spawned task, or with a closure that owns its data | [`serve_owned`](Self::serve_owned) |
/// | to keep your own scheduler, or to use a store without fenced values | [`run`](Self::run) |
/// | to run it immediately, outside the schedule | [`run_now`](Self::run_now) |
/// | to have a serving replica run it, or retry a failure | [`request_run`](Self::request_run), [`request_retry`](Self::request_retry) |
/// | a failure not to be retried | [`give_up`](Self::give_up) |
/// | to stop serving it for a while | [`pause`](Self::pause) |
/// | to know when it last succeeded | [`status`](Self::status) |
///
/// Runs do not overlap as long as the lease holds. **If a replica dies after the work but before
/// recording it, the work runs again**, so make it idempotent or protect its writes with the
/// fencing token.
///
/// A job owns the keys `<name>`, `<name>/control`, `<name>/pause`, `<name>/done/…` and
/// `<name>/fail/…`. It needs [`Capability::SharedLocks`](lock_core::Capability::SharedLocks).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use leasehold::memory::MemoryProvider;
/// use leasehold::recipes::{Job, Occurrence, Run};
/// use leasehold::{Error, LockClient};
///
/// const HOUR: Duration = Duration::from_hours(1);
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leasehold::Result<()> {
/// let locks = LockClient::new(MemoryProvider::new());
/// let report = Job::builder(&locks, "report").at_most(HOUR).build()?; // at startup
///
/// // On each replica, whenever its timer fires:
/// let run = report.run(Occurrence::every(HOUR), async |_| Ok::<_, Error>("12 pages")).await?;
/// assert_eq!(run, Run::Done("12 pages"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Job {
    pub(crate) locks: LockClient,
    /// The job's lock, without the cancellation token.
    pub(crate) lock: Acquire,
    /// The marker that is held for `at_least` from the start of a run.
    pub(crate) pause: Option<Acquire>,
    pub(crate) name: LockKey,
    pub(crate) remember: Duration,
    /// How long [`Occurrence::named`] is remembered, which is no less than `remember`.
    remember_named: Duration,
    wait: Duration,
    pub(crate) at_least: Duration,
    at_most: Option<Duration>,
    pub(crate) shutdown: Option<CancellationToken>,
    pub(crate) grace: Duration,
    records_runs: bool,
    pub(crate) accepts_requests: bool,
    /// With `allow_giving_up`, where the work tells `serve` that it has done so.
    given_up: Option<Arc<Mutex<Option<Occurrence>>>>,
    pub(crate) policy: Policy,
}

/// Why a job's work did not complete.
pub(crate) enum Interruption {
    /// It has exceeded `at_most`, or has left a task that then panicked.
    Failed(Error),
    /// The lock was lost before the work's tasks had ended, or the work has seen that it was lost.
    Lost(Error),
    Panic(Box<dyn Any + Send>),
}

/// The state of one call to `run` or `run_now` that must outlive the lock.
struct Call<T, W> {
    /// The work, until it is started.
    work: Option<W>,
    /// For a call that may outwait a marker: when the occurrence was last known not to be done.
    unfinished_at: Option<Moment>,
    began: Option<Moment>,
    /// How long the work took, if it was not interrupted.
    took: Option<Duration>,
    /// When the shutdown began, if it did so while this call waited for the lock or held it.
    cancelled_at: Option<Moment>,
    success: Success<T>,
}

impl<T, W> Call<T, W> {
    fn new(work: W) -> Self {
        Self {
            work: Some(work),
            unfinished_at: None,
            began: None,
            took: None,
            cancelled_at: None,
            success: Success::none(),
        }
    }
}

impl Job {
    /// Returns a builder for the job with this name, which must be the same on every replica.
    pub fn builder(locks: &LockClient, name: impl Into<String>) -> JobBuilder {
        JobBuilder::new(locks, name.into())
    }

    /// Runs the work for this occurrence, unless it has already succeeded.
    ///
    /// | event | effect |
    /// |---|---|
    /// | another replica is running this occurrence | this call waits, and then skips it |
    /// | that replica's work fails | one waiting call runs it immediately |
    /// | that replica dies | one waiting call runs it after a TTL |
    /// | another occurrence is still running | this call waits |
    /// | the store is unavailable | this call waits |
    ///
    /// Each call makes at most one attempt, so failing work runs once on every replica. Use
    /// [`serve`](Self::serve) to limit the attempts.
    ///
    /// **Work that stops early must return `Err`**, because `Ok` is recorded as a success. The only
    /// exception is a loss that any clone of the [`Lease`] has reported, or that has cancelled its
    /// [token](Lease::cancellation_token). The run then counts as interrupted, so check the lease
    /// before each step rather than after the last one.
    ///
    /// # Errors
    ///
    /// Fails with [`ErrorKind::Invalid`] if the occurrence's name is empty. Otherwise, this returns
    /// the work's error, or any error from [`Acquire::run`]. A run that exceeds
    /// [`at_most`](JobBuilder::at_most) fails with [`ErrorKind::Lost`], as does one whose task
    /// from [`Lease::spawn`] panics after the work has returned. A login that is rejected while
    /// this call waits is retried for five minutes.
    ///
    /// Also fails if the work succeeded but could not be recorded, or outlived the lock. Use
    /// [`run_detailed`](Self::run_detailed) to get its output in those cases.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives up waiting, or drops unfinished work, which another replica then
    /// runs again. Work that has already succeeded is still recorded, and the lock is held until
    /// then.
    pub async fn run<T, E, W, F>(&self, occurrence: Occurrence, work: W) -> Result<Run<T>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        Ok(self.run_detailed(occurrence, work).await?.checked()?)
    }

    /// Like [`run`](Self::run), but always returns the output of work that succeeded.
    ///
    /// Recording a success is retried for a minute, even if the lock is lost in the meantime.
    /// [`Finished`] says whether it worked. After a shutdown, this call waits for that only until
    /// the grace period ends.
    ///
    /// # Errors
    ///
    /// Fails only if the work failed, was interrupted or never started.
    ///
    /// # Cancel safety
    ///
    /// See [`run`](Self::run).
    pub async fn run_detailed<T, E, W, F>(
        &self,
        occurrence: Occurrence,
        work: W,
    ) -> Result<Run<Finished<T>>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        if occurrence.to_string().is_empty() {
            // It probably comes from an unset variable, and would make every later run a repeat.
            let message = format!(
                "an occurrence of the job `{}` has an empty name; give each run its own",
                self.name
            );
            return Err(Error::new(ErrorKind::Invalid, message).into());
        }

        let clock = self.locks.clock();
        let mut call = Call::new(work);
        let end = clock.now().after(self.wait);
        let mut denials = Denials::default();
        call.unfinished_at = (self.wait > self.remember).then(|| clock.now());

        loop {
            // A call that may wait for longer than a marker lasts looks for the marker often enough
            // to see it before it expires.
            let look_again = call.unfinished_at.map_or(Duration::MAX, |_| self.remember / 3);
            let wait = end.since(clock.now()).min(look_again);
            let lock = self.cancellable_lock().standby().wait_at_most(wait);
            let (run, cancelled_at) = {
                let run = lock.run(|lease| self.work(lease, Some(&occurrence), end, &mut call));
                self.note_shutdown(pin!(run)).await
            };
            call.cancelled_at = cancelled_at;

            // The wait ended only because it is time to look for the marker.
            if wait == look_again && run.as_ref().is_err_and(Error::is_held_by_another) {
                let asked = clock.now();
                match self.marker(&occurrence, Duration::ZERO).look().await {
                    Ok(true) => {
                        return self.conclude(call, Ok(Ok(Some(Skipped::DoneAlready)))).await;
                    }
                    Err(error) if !error.is_unsupported() => {}
                    _ => {
                        // Once a marker may have expired unseen, a later look proves nothing.
                        let forgotten = call.unfinished_at.filter(|at| self.is_forgotten(*at));
                        call.unfinished_at = forgotten.or(Some(asked));
                    }
                }
                continue;
            }

            // Keep waiting, so that this replica can take over if the active one dies.
            let is_transient = run.as_ref().is_err_and(|error| {
                denials.tolerates(error, clock.now()) || error.is_unavailable() || error.is_lost()
            });
            if !is_transient || call.work.is_none() || clock.now() >= end {
                return self.conclude(call, run).await;
            }
            drop(run);

            // After a shutdown, the next acquisition reports the cancellation.
            let pause = clock.sleep(Duration::from_secs(1).mul_f64(jitter(&self.locks)));
            self.shutdown.clone().unwrap_or_default().run_until_cancelled(pause).await;
        }
    }

    /// Runs the work immediately unless the job is already running, and records no occurrence.
    ///
    /// Use this for a manual trigger next to the schedule, or when it is acceptable to skip a run.
    /// With [`at_least`](JobBuilder::at_least), a run that comes too early is skipped too.
    ///
    /// # Errors
    ///
    /// As for [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work.
    pub async fn run_now<T, E, W, F>(&self, work: W) -> Result<Run<T>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let now = self.locks.clock().now();
        let mut call = Call::new(work);
        let lock = self.cancellable_lock().no_wait();
        let run = lock.run(|lease| self.work(lease, None, now, &mut call)).await;
        Ok(self.conclude(call, run).await?.checked()?)
    }

    /// Whether a marker that was written at this time may have expired.
    fn is_forgotten(&self, written: Moment) -> bool {
        self.locks.clock().now().since(written) > self.policy.window
    }

    fn cancellable_lock(&self) -> Acquire {
        self.shutdown.iter().cloned().fold(self.lock.clone(), Acquire::cancelled_by)
    }

    /// Awaits a run, and also returns when the shutdown began, if it did so in the meantime.
    async fn note_shutdown<F: Future>(&self, mut run: Pin<&mut F>) -> (F::Output, Option<Moment>) {
        let shutdown = self.shutdown.clone().unwrap_or_default();
        if let Some(output) = shutdown.run_until_cancelled(&mut run).await {
            return (output, None);
        }
        let cancelled_at = self.locks.clock().now();
        (run.await, Some(cancelled_at))
    }

    /// Waits for a shutdown, which may have begun at `cancelled_at`, and for its grace period.
    async fn end_of_grace(&self, cancelled_at: Option<Moment>) {
        self.shutdown.clone().unwrap_or_default().cancelled().await;
        let clock = self.locks.clock();
        clock.sleep_until(cancelled_at.unwrap_or_else(|| clock.now()).after(self.grace)).await;
    }

    /// Returns the marker of an occurrence, which outlasts the time `left` until the next one.
    pub(crate) fn marker(&self, occurrence: &impl Display, left: Duration) -> Marker {
        let ttl = with_clock_margin(left).min(max_ttl(&self.locks)).max(self.remember);
        let key = format!("{}/done/{occurrence}", self.name);
        Marker { locks: self.locks.clone(), key, ttl, job: Some(self.name.clone()) }
    }

    /// Returns the marker that [`run`](Self::run) writes, which also outlasts `owed_for`.
    fn success_marker(&self, occurrence: &Occurrence, owed_for: Duration) -> Marker {
        let marker = self.marker(occurrence, occurrence.time_left().max(owed_for));
        let at_least = if occurrence.is_named() { self.remember_named } else { self.remember };
        Marker { ttl: marker.ttl.max(at_least), ..marker }
    }

    /// The part of a run that holds the lock. Waits for `at_least` until `end`.
    async fn work<T, E, W, F>(
        &self,
        lease: Lease,
        occurrence: Option<&Occurrence>,
        end: Moment,
        call: &mut Call<T, W>,
    ) -> Ended<E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let mut owed_for = Duration::ZERO;
        if let Some(marker) = occurrence.map(|one| self.marker(one, Duration::ZERO)) {
            if marker.exists().await? {
                return Ok(Some(Skipped::DoneAlready));
            }
            // Replicas that serve this job must find the marker for as long as they may catch up.
            owed_for = self.time_owed_by_serve(&marker).boxed().await?;
        }

        if self.given_up.is_some() && self.is_given_up(occurrence).boxed().await? {
            return Ok(Some(Skipped::GaveUp));
        }

        // A missing marker proves nothing if it may already have expired.
        if occurrence.is_some_and(|one| one.is_older_than(self.policy.window))
            || call.unfinished_at.is_some_and(|at| self.is_forgotten(at))
        {
            return Ok(Some(Skipped::TooOld));
        }

        let clock = self.locks.clock();
        let pause = match self.wait_for_pause(end).await {
            Ok(pause) => pause,
            Err(error) if error.is_held_by_another() => return Ok(Some(Skipped::TooSoon)),
            Err(error) => return Err(error.into()),
        };

        // If this process was paused after reading the marker, another may have done the work.
        lease.check(Duration::ZERO)?;
        let Some(work) = call.work.take() else { return Ok(Some(Skipped::DoneAlready)) };

        let began = *call.began.insert(clock.now());
        let spacing = Spacing::begin(self, pause);
        // Boxed, so that the work's depth does not add to ours against the user's recursion limit.
        let output = self.supervise(&lease, || Box::pin(work(lease.clone()))).await;
        let took = clock.now().since(began);
        call.took = Some(took);

        let (ended, outcome) = match output {
            Ok(Ok(output)) => {
                let marker = occurrence.map(|one| self.success_marker(one, owed_for));
                call.success.record(output, lease.clone(), marker).await;
                (Ok(Ok(None)), RunOutcome::Succeeded)
            }
            Ok(Err(error)) => (Ok(Err(error)), RunOutcome::Failed),
            Err(Interruption::Failed(error)) => (Ok(Err(error.into())), RunOutcome::Failed),
            Err(Interruption::Lost(error)) => {
                call.took = None;
                return Err(error.into());
            }
            // The caller may exit after a panic, so the end of the run is completed first.
            Err(Interruption::Panic(panic)) => (Err(panic), RunOutcome::Failed),
        };

        spacing.finish().await;
        if self.records_runs {
            self.log_run(&lease, occurrence.map(ToString::to_string), took, outcome).await;
        }
        ended.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Builds the result of a call, and reports it.
    async fn conclude<T, E: From<Error>, W>(
        &self,
        Call { began, took, cancelled_at, success, .. }: Call<T, W>,
        run: Result<Ended<E>>,
    ) -> Result<Run<Finished<T>>, E> {
        let result = success.conclude(run, self.end_of_grace(cancelled_at)).await;
        let outcome = match &result {
            Ok(Run::Done(finished)) if finished.recorded.is_ok() => RunOutcome::Succeeded,
            Ok(Run::Done(_)) => RunOutcome::Unrecorded,
            Ok(Run::Skipped(_)) => RunOutcome::Skipped,
            // The caller gets the error, and no work was started.
            Err(_) if began.is_none() => return result,
            Err(_) if took.is_none() => RunOutcome::Interrupted,
            Err(_) => RunOutcome::Failed,
        };
        let took = took.or(began.map(|began| self.locks.clock().now().since(began)));
        self.locks.report(&self.name, RecipeEvent::JobRun { outcome, took });
        result
    }

    /// Runs the work until it and its tasks have ended, or it panics or exceeds `at_most`. Tasks
    /// that are left keep the lock for the rest of that time.
    pub(crate) async fn supervise<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        lease: &Lease,
        work: impl FnOnce() -> F,
    ) -> Result<F::Output, Interruption> {
        let clock = self.locks.clock();
        let limit = self.at_most.unwrap_or(Duration::MAX);
        let until = clock.now().after(limit);
        Hosting::announce_work(lease);
        let work = run_work(slice::from_ref(lease), until, work);

        let ended = tokio::select! {
            biased;
            ended = AssertUnwindSafe(work).catch_unwind() => ended,
            () = clock.sleep_until(until), if self.at_most.is_some() => {
                let message = format!("the run was stopped, because it took longer than {limit:?}");
                return Err(Interruption::Failed(Error::new(ErrorKind::Lost, message)));
            }
        };

        let output = ended.map_err(Interruption::Panic)?.map_err(Interruption::Lost)?;
        if output.is_ok() {
            check_seen_loss(lease).map_err(Interruption::Lost)?;
            if has_task_panicked(lease) {
                let message = "the run is incomplete, because a task from `Lease::spawn` panicked";
                return Err(Interruption::Failed(Error::new(ErrorKind::Lost, message)));
            }
        }
        Ok(output)
    }
}

/// Lengthens a time, so that it does not end early on a clock that is faster or ahead.
fn with_clock_margin(time: Duration) -> Duration {
    time.saturating_add((time / 100).min(MAX_CLOCK_MARGIN))
}
