//! Running one attempt of a served job, and recording how it ended.

use std::any::Any;
use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_core::observe::{RecipeEvent, RunOutcome};
use lock_core::{CancellationToken, Lease, Result};
use tokio::task::JoinHandle;
use tracing::Instrument as _;

use super::ledger::Ending;
use super::{JobRun, MINUTE, Server, View, after};
use crate::job::{Interruption, Job};
use crate::occurrence::Occurrence;
use crate::record::system_time;

/// How long a shutdown waits for the end of an attempt to be recorded.
pub(super) const LAST_WRITES: Duration = Duration::from_secs(5);

/// How often a replica that cannot record its attempt looks whether another has finished the work.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The writes that follow an attempt.
pub(super) struct Recording {
    /// Returns whether the marker or the record was written.
    task: JoinHandle<bool>,
    /// How long the work took, if it succeeded.
    success_took: Option<Duration>,
    lease: Lease,
    occurrence: String,
}

impl Server<'_> {
    /// Runs the attempt that the record shows as running, and records how it ended.
    ///
    /// If the lock is lost during the work, this future is dropped and nothing is recorded. The
    /// next holder then finds the attempt still running.
    pub(super) async fn attempt<E, W, F>(&mut self, lease: Lease, view: View, work: &mut W)
    where
        W: FnMut(JobRun) -> F,
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        let Some((scheduled, entry)) = view.record.running() else { return };
        self.attempted = Some(entry.clone());
        let run = JobRun {
            lease: lease.clone(),
            occurrence: Occurrence::scheduled(entry.occurrence.clone().unwrap_or_default()),
            scheduled: system_time(scheduled),
            attempt: entry.attempt,
            is_requested: view.record.requested.as_ref().is_some_and(|one| one.run == *entry),
            shutdown: self.shutdown.clone(),
            failed: CancellationToken::new(),
            has_seen_stop: Arc::default(),
        };
        self.job.take_given_up(); // an earlier call's marker may have been revoked

        let name = &self.job.name;
        let occurrence = run.occurrence.clone();
        let attempt = run.attempt;
        let span = tracing::info_span!("job", %name, %occurrence, attempt);

        let clock = self.job.locks.clock();
        let began = clock.now();
        let ending = tokio::select! {
            biased;
            ending = supervise(self.job, run, work).instrument(span.clone()) => ending,
            never = self.follow_control() => match never {},
        };
        let is_final = self.job.take_given_up() == Some(occurrence);
        let Some(ending) = ending else { return };
        let ending = &match ending {
            Ending::Failed(error) | Ending::Stopped(error) if is_final => Ending::Final(error),
            ending => ending,
        };
        let took = clock.now().since(began);

        self.recording = Some(span.in_scope(|| self.start_recording(lease, view, ending, took)));
        self.finish_recording().await;
    }

    /// Spawns the writes, so that they continue if the lock is lost. If the caller goes away, they
    /// continue under the lock.
    fn start_recording(
        &mut self,
        lease: Lease,
        mut view: View,
        ending: &Ending,
        took: Duration,
    ) -> Recording {
        let outcome = ending.outcome();
        let has_succeeded = outcome == RunOutcome::Succeeded;
        let occurrence = view.record.running().and_then(|(_, run)| run.occurrence.clone());
        let mut marker = self.current_marker(&view).filter(|_| has_succeeded);

        let now = self.now().shared;
        let gives_up = self.plan.end(&mut view.record, ending, now);
        self.memory.keep_unwritten(view.record.clone());
        self.attempted.take_if(|_| has_succeeded);

        let locks = self.job.locks.clone();
        let name = self.job.name.clone();
        let shutdown = self.shutdown.clone();
        let retry_until = locks.clock().now().after(self.plan.policy.window);
        let holder = lease.clone();

        let task = async move {
            let report = |event| locks.report(&name, event);
            let mut is_recorded = false;
            let writes = async {
                // The marker comes first, since it stops a retry even if a later holder has
                // written.
                while let Some(marker) = &mut marker {
                    let Err(error) = marker.clone().write().await else {
                        is_recorded = true;
                        break;
                    };
                    // The login worked before the work started, so it will probably work again.
                    let is_outage = error.is_unavailable() || error.is_denied();
                    report(RecipeEvent::Retrying(error));
                    marker.job = None; // one report per round is enough
                    if !is_outage || locks.clock().now() >= retry_until {
                        break;
                    }
                }

                match view.record.write(&locks, &lease, &view.snapshot, now).await {
                    Ok(_) => is_recorded = true,
                    // The next holder brings the record up to date.
                    Err(error) if error.is_lost() || error.is_conflict() => return,
                    Err(error) => return report(RecipeEvent::Retrying(error)),
                }
                if gives_up {
                    report(RecipeEvent::JobRun { outcome: RunOutcome::GaveUp, took: None });
                }
            };

            // A shutdown leaves the writes only a little more time.
            tokio::select! {
                biased;
                () = writes => {}
                () = after(&shutdown, locks.clock(), LAST_WRITES) => {}
            }
            is_recorded
        };

        if !has_succeeded {
            self.report(RecipeEvent::JobRun { outcome, took: Some(took) });
        }
        let success_took = has_succeeded.then_some(took);
        let task = holder.spawn(task.in_current_span());
        Recording { task, success_took, lease: holder, occurrence: occurrence.unwrap_or_default() }
    }

    /// Waits for the writes that follow an attempt, if there are any, and reports a success.
    pub(super) async fn finish_recording(&mut self) {
        let is_recorded = loop {
            let Some(Recording { task, lease, occurrence, .. }) = &mut self.recording else {
                return;
            };
            tokio::select! {
                biased;
                result = task => break result.unwrap_or(false),
                () = succeeded_elsewhere(self.job, lease, occurrence) => break true,
                () = self.job.locks.clock().sleep(MINUTE) => self.check_control().await,
            }
        };
        let took = self.recording.take().and_then(|recording| recording.success_took);
        if took.is_some() {
            let outcome = if is_recorded { RunOutcome::Succeeded } else { RunOutcome::Unrecorded };
            self.report(RecipeEvent::JobRun { outcome, took });
        }
    }
}

/// Waits until this replica has lost the lock, and another has recorded the occurrence as done.
///
/// This replica's marker then has to wait behind the other's, which must not hold up its next turn.
async fn succeeded_elsewhere(job: &Job, lease: &Lease, occurrence: &str) {
    loop {
        job.locks.clock().sleep(RECHECK_INTERVAL).await;
        if !lease.is_held()
            && let Ok(Some((record, _))) = job.observe().await
            && record.has_succeeded(occurrence)
        {
            return;
        }
    }
}

/// Runs the work until it ends or has to be dropped. Returns `None` if a loss has interrupted it.
async fn supervise<E, W, F>(job: &Job, run: JobRun, work: &mut W) -> Option<Ending>
where
    W: FnMut(JobRun) -> F,
    F: Future<Output = Result<(), E>>,
    E: Display,
{
    let shutdown = run.shutdown.clone();
    if shutdown.is_cancelled() || !run.lease.is_held() {
        return Some(Ending::NotStarted);
    }

    let lease = run.lease.clone();
    let has_seen_stop = Arc::clone(&run.has_seen_stop);
    // Pinned here, so that `Job::supervise` adds nothing to the depth of the caller's future.
    let work = pin!(async {
        // The tasks of work that does not succeed must stop, since they keep the job locked.
        let unless_ok = run.failed.clone().drop_guard();
        let output = work(run).await;
        output.map(|()| drop(unless_ok.disarm())).map_err(|error| format!("{error:#}"))
    });
    let ending = tokio::select! {
        biased;
        output = job.supervise(&lease, || work) => match output {
            Ok(Ok(())) if !has_seen_stop.load(Ordering::Relaxed) => Ending::Succeeded,
            Ok(Ok(())) if shutdown.is_cancelled() => {
                Ending::Stopped("the work returned after it was told to stop".into())
            }
            Ok(Ok(())) | Err(Interruption::Lost(_)) => return None,
            Ok(Err(error)) if shutdown.is_cancelled() => Ending::Stopped(error),
            Ok(Err(error)) => Ending::Failed(error),
            Err(Interruption::Panic(panic)) => Ending::Failed(describe(&*panic)),
            Err(Interruption::Failed(error)) => Ending::Failed(error.to_string()),
        },
        () = after(&shutdown, job.locks.clock(), job.grace) => {
            Ending::Stopped("the grace period ended".into())
        }
    };

    if let Ending::Failed(error) | Ending::Stopped(error) = &ending {
        tracing::warn!(?error, "the job's work did not succeed");
    }
    Some(ending)
}

fn describe(panic: &(dyn Any + Send)) -> String {
    let message = panic.downcast_ref::<String>().map(String::as_str);
    let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("the work panicked: {}", message.unwrap_or("no message"))
}
