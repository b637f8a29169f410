//! What a replica does while it holds the job's lock, up to the start of an attempt.

use std::fmt::Display;
use std::time::Duration;

use lock_core::observe::{RecipeEvent, RunOutcome};
use lock_core::{Lease, LockGuard, Result};

use super::attempt::{JobRun, retry_unless};
use super::plan::{Plan, Step};
use super::{Server, View};
use crate::markers::Marker;
use crate::record::{Entry, Millis, millis};

/// The result of bringing the record up to date.
enum Prepared {
    /// Nothing can be started for this long.
    Wait(Duration),
    /// The record's current occurrence is due. Changes to the record have not been written yet.
    Due { view: Box<View>, missed: u64, pause: Option<LockGuard> },
}

impl Server<'_> {
    /// Brings the record up to date, and makes at most one attempt. Returns how long to wait.
    pub(super) async fn turn<T, E, W, F>(&mut self, lease: Lease, work: &mut W) -> Result<Duration>
    where
        W: FnMut(JobRun) -> F,
        F: Future<Output = Result<T, E>>,
        E: Display,
    {
        let shutdown = self.shutdown.clone();
        let prepared = shutdown.run_until_cancelled(self.prepare(&lease)).await;
        let (mut view, missed, pause) = match prepared.transpose()? {
            None => return Ok(Duration::ZERO),
            Some(Prepared::Wait(wait)) => return Ok(wait),
            Some(Prepared::Due { view, missed, pause }) => (*view, missed, pause),
        };
        // The attempt is counted before the work starts, so that it counts even after a crash.
        let occurrence = view.record.current.as_ref().and_then(|one| one.run.occurrence.clone());
        let run = Entry::start(&lease, occurrence, self.now(&view).shared);
        Plan::begin(&mut view.record, run);
        self.write(&lease, &mut view, missed).await?;
        self.report_state(&view.record);
        lease.check(Duration::ZERO)?;

        let began = self.job.locks.clock().now();
        self.attempt(lease, view, work).await;
        if let Some(pause) = pause {
            self.job.keep_pause(pause, began).await;
        }
        Ok(Duration::ZERO)
    }

    async fn prepare(&mut self, lease: &Lease) -> Result<Prepared> {
        let mut view = self.read().await?;
        if view.needs_registration {
            let since = self.since(&view).await?;
            self.plan.register(&mut view.record, since);
            self.write(lease, &mut view, 0).await?;
            self.unregistered_since = None;
        }
        loop {
            let step = self.plan.step(&view.record, self.now(&view));
            let missed = match step {
                Step::Wait(wait) => {
                    self.report_state(&view.record);
                    return Ok(Prepared::Wait(wait));
                }
                Step::Miss(last) => self.plan.miss(&mut view.record, last),
                Step::Start(time) => {
                    self.plan.open(&mut view.record, time, self.occurrence_name(time))
                }
                Step::Refresh | Step::Recover | Step::GiveUp | Step::Retry => 0,
            };
            // A marker is proof of success, whatever the record says. It may come from a replica
            // that lost the lock, or from `Job::run`, which does not follow the record.
            let is_done = match self.current_marker(&view) {
                Some(marker) => marker.exists().await?,
                None => false,
            };
            let now = self.now(&view).shared;
            let outcome = match step {
                _ if is_done => {
                    self.plan.succeed(&mut view.record, now);
                    Some(RunOutcome::Skipped)
                }
                Step::Start(_) | Step::Retry => return self.await_pause(view, missed).await,
                Step::Recover => {
                    self.plan.recover(&mut view.record, now);
                    Some(RunOutcome::Interrupted)
                }
                Step::GiveUp => {
                    self.plan.give_up(&mut view.record);
                    Some(RunOutcome::GaveUp)
                }
                Step::Wait(_) | Step::Refresh | Step::Miss(_) => None,
            };
            self.write(lease, &mut view, missed).await?;
            if let Some(outcome) = outcome {
                self.report(RecipeEvent::JobRun { outcome, took: None });
            }
        }
    }

    /// Takes the marker that spaces out runs, or returns how long it is still held.
    async fn await_pause(&self, view: View, missed: u64) -> Result<Prepared> {
        let pause = match &self.job.pause {
            None => None,
            Some(pause) => match pause.clone().no_wait().acquire().await {
                Ok(guard) => Some(guard),
                Err(error) if error.is_held_by_another() => {
                    let wait = error.remaining().filter(|wait| !wait.is_zero());
                    return Ok(Prepared::Wait(wait.unwrap_or_else(|| self.poll_interval())));
                }
                Err(error) => return Err(error),
            },
        };
        Ok(Prepared::Due { view: Box::new(view), missed, pause })
    }

    /// Returns the time up to which a schedule that is new to the record owes nothing.
    async fn since(&self, view: &View) -> Result<Millis> {
        let now = self.now(view).shared;
        let Some(began) = self.unregistered_since else { return Ok(now) };
        let began = now.saturating_sub(millis(self.job.locks.clock().now().since(began)));
        if let Some(start) = self.plan.policy.starting_at {
            let oldest = began.saturating_sub(millis(self.plan.policy.start_within));
            return Ok(start.saturating_sub(1).max(oldest));
        }
        // If the occurrence before the latest has a marker, the job was running with `Job::run`.
        // The deployment that introduces `serve` may have interrupted the latest one.
        let latest = self.plan.at_or_before(began).and_then(|latest| latest.checked_sub(1));
        if let Some(previous) = latest.and_then(|time| self.plan.at_or_before(time))
            && self.job.marker(&self.occurrence_name(previous), Duration::ZERO).exists().await?
        {
            return Ok(previous);
        }
        Ok(began)
    }

    fn occurrence_name(&self, time: Millis) -> String {
        self.plan.schedule.occurrence(Duration::from_millis(time)).to_string()
    }

    /// Returns the marker of the record's current occurrence.
    pub(super) fn current_marker(&self, view: &View) -> Option<Marker> {
        let name = view.record.current.as_ref()?.run.occurrence.as_ref()?;
        let left = view.record.next.unwrap_or(0).saturating_sub(self.now(view).shared);
        Some(self.job.marker(name, Duration::from_millis(left)))
    }

    /// Writes the record, and then reports the missed occurrences that it has gained.
    async fn write(&mut self, lease: &Lease, view: &mut View, missed: u64) -> Result<()> {
        let now = self.now(view).shared;
        let retry = || retry_unless(&self.job.locks, &self.shutdown);
        view.snapshot = view.record.write(lease, &view.snapshot, now, retry).await?;
        self.copy = Some(view.record.clone());
        if missed > 0 {
            self.report(RecipeEvent::JobMissed { count: missed });
        }
        Ok(())
    }
}
