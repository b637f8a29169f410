//! Running one attempt of a served job, and recording how it ended.

use std::any::Any;
use std::fmt::Display;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use lock_core::observe::{RecipeEvent, RunOutcome};
use lock_core::{CancellationToken, Lease, LockClient, Result};
use tokio::task::JoinHandle;
use tracing::Instrument as _;

use super::plan::Ending;
use super::{Server, View};
use crate::markers::Marker;
use crate::occurrence::Occurrence;
use crate::record::system_time;

/// How long a shutdown waits for the end of an attempt to be recorded.
const LAST_WRITES: Duration = Duration::from_secs(5);

/// One attempt at an occurrence, as passed to the work of [`Job::serve`](crate::Job::serve).
///
/// It dereferences to the [`Lease`] of the job's lock. The [value](Lease::set_value) of that lock
/// is the job's record, so keep checkpoints under another key.
#[derive(Clone, Debug)]
pub struct JobRun {
    lease: Lease,
    occurrence: Occurrence,
    scheduled: SystemTime,
    attempt: u32,
    shutdown: CancellationToken,
}

impl JobRun {
    /// Returns the occurrence, whose name is the same for every attempt on every replica. That
    /// makes it a good idempotency key.
    pub fn occurrence(&self) -> &Occurrence {
        &self.occurrence
    }

    /// Returns the time for which the run was scheduled, which may be hours ago.
    pub fn scheduled(&self) -> SystemTime {
        self.scheduled
    }

    /// Returns the number of this attempt, starting at 1. An attempt that was stopped by a shutdown
    /// is not counted, so its number is used again.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns whether the work should stop, because the replica is shutting down or has lost the
    /// lock.
    ///
    /// **Work that stops early must return an error**, since `Ok` marks the occurrence as done.
    pub fn is_stopping(&self) -> bool {
        self.shutdown.is_cancelled() || !self.lease.is_held()
    }

    /// Waits until the work should stop. See [`is_stopping`](Self::is_stopping).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn stopping(&self) {
        self.shutdown.run_until_cancelled(self.lease.lost()).await;
    }
}

impl Deref for JobRun {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

/// The writes that follow an attempt.
pub(super) struct Recording {
    /// Returns whether a success, if there was one, has been recorded.
    task: JoinHandle<bool>,
    outcome: RunOutcome,
    took: Duration,
}

impl Server<'_> {
    /// Runs the attempt that the record shows as running, and records how it ended.
    ///
    /// If the lock is lost during the work, this future is dropped and nothing is recorded. The
    /// next holder then finds the attempt still running.
    pub(super) async fn attempt<T, E, W, F>(&mut self, lease: Lease, view: View, work: &mut W)
    where
        W: FnMut(JobRun) -> F,
        F: Future<Output = Result<T, E>>,
        E: Display,
    {
        let Some(current) = &view.record.current else { return };
        let run = JobRun {
            lease: lease.clone(),
            occurrence: Occurrence::named(current.run.occurrence.clone().unwrap_or_default()),
            scheduled: system_time(current.scheduled),
            attempt: current.attempts,
            shutdown: self.shutdown.clone(),
        };
        let (name, occurrence, attempt) = (&self.job.name, &run.occurrence, run.attempt);
        let span = tracing::info_span!("job", %name, %occurrence, attempt);
        let clock = self.job.locks.clock();
        let began = clock.now();
        let ending = self.supervise(run, work).instrument(span.clone()).await;
        let took = clock.now().since(began);
        self.recording = Some(span.in_scope(|| self.start_recording(lease, view, ending, took)));
        self.finish_recording().await;
    }

    /// Runs the work until it ends or has to be dropped.
    async fn supervise<T, E, W, F>(&self, run: JobRun, work: &mut W) -> Ending
    where
        W: FnMut(JobRun) -> F,
        F: Future<Output = Result<T, E>>,
        E: Display,
    {
        if self.shutdown.is_cancelled() {
            return Ending::Stopped { has_started: false };
        }
        let work = async { work(run).await.map(drop).map_err(|error| format!("{error:#}")) };
        let error = tokio::select! {
            biased;
            output = AssertUnwindSafe(work).catch_unwind() => match output {
                Ok(Ok(())) => return Ending::Succeeded,
                Ok(Err(error)) => error,
                Err(panic) => describe(&*panic),
            },
            error = self.job.too_long() => error.to_string(),
            () = self.after_shutdown(self.job.grace) => "the grace period ended".into(),
        };
        tracing::warn!(?error, "the job's work did not succeed");
        // Work that is told to stop does so by failing.
        if self.shutdown.is_cancelled() {
            Ending::Stopped { has_started: true }
        } else {
            Ending::Failed(error)
        }
    }

    async fn after_shutdown(&self, delay: Duration) {
        self.shutdown.cancelled().await;
        self.job.locks.clock().sleep(delay).await;
    }

    /// Spawns the writes, so that they continue if the lock is lost or the caller goes away.
    fn start_recording(
        &mut self,
        lease: Lease,
        mut view: View,
        ending: Ending,
        took: Duration,
    ) -> Recording {
        let (outcome, marker) = match ending {
            Ending::Succeeded => (RunOutcome::Succeeded, self.current_marker(&view)),
            Ending::Failed(_) => (RunOutcome::Failed, None),
            Ending::Stopped { .. } => (RunOutcome::Interrupted, None),
        };
        let now = self.now(&view).shared;
        let gives_up = self.plan.end(&mut view.record, ending, now);
        self.copy = Some(view.record.clone());

        let (locks, name, shutdown) =
            (self.job.locks.clone(), self.job.name.clone(), self.shutdown.clone());
        let end = locks.clock().now().after(self.plan.policy.window);
        let writes = async move {
            let retry = async || locks.clock().now() < end && retry_unless(&locks, &shutdown).await;
            let report = |event| locks.report(&name, event);
            // The marker comes first, because it stops a retry even if a later holder has written.
            let is_marked = match marker {
                Some(marker) => write_marker(marker, retry, report).await,
                None => true,
            };
            let written = view.record.write(&lease, &view.snapshot, now, retry).await;
            match &written {
                Ok(_) if gives_up => {
                    report(RecipeEvent::JobRun { outcome: RunOutcome::GaveUp, took: None });
                }
                Ok(_) => {}
                // The next holder brings the record up to date.
                Err(error) => tracing::debug!(%error, "failed to record the end of an attempt"),
            }
            is_marked || written.is_ok()
        };
        Recording { task: tokio::spawn(writes.in_current_span()), outcome, took }
    }

    /// Waits for the writes that follow an attempt, if there are any, and reports its outcome.
    pub(super) async fn finish_recording(&mut self) {
        let Some(recording) = &mut self.recording else { return };
        let (shutdown, clock) = (&self.shutdown, self.job.locks.clock());
        let timeout = async {
            shutdown.cancelled().await;
            clock.sleep(LAST_WRITES).await;
        };
        let is_recorded = tokio::select! {
            biased;
            is_recorded = &mut recording.task => is_recorded.unwrap_or(false),
            () = timeout => false,
        };
        let outcome = match recording.outcome {
            RunOutcome::Succeeded if !is_recorded => RunOutcome::Unrecorded,
            outcome => outcome,
        };
        let took = Some(recording.took);
        self.recording = None;
        self.report(RecipeEvent::JobRun { outcome, took });
    }
}

/// Writes a marker, waiting out an outage. Returns whether it was written.
async fn write_marker<F: Future<Output = bool>>(
    marker: Marker,
    retry: impl Fn() -> F,
    report: impl Fn(RecipeEvent),
) -> bool {
    loop {
        let Err(error) = marker.clone().write().await else { return true };
        let is_outage = error.is_unavailable();
        report(RecipeEvent::Retrying(error));
        if !is_outage || !retry().await {
            return false;
        }
    }
}

/// Pauses before a request is retried. Returns `false` if the replica is shutting down.
pub(super) async fn retry_unless(locks: &LockClient, shutdown: &CancellationToken) -> bool {
    let pause = locks.clock().sleep(Duration::from_millis(250));
    shutdown.run_until_cancelled(pause).await.is_some()
}

fn describe(panic: &(dyn Any + Send)) -> String {
    let message = panic.downcast_ref::<String>().map(String::as_str);
    let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("the work panicked: {}", message.unwrap_or("no message"))
}
