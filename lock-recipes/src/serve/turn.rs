//! What a replica does while it holds the job's lock, up to the start of an attempt.

use std::fmt::Display;
use std::time::Duration;

use lock_core::observe::{RecipeEvent, RunOutcome};
use lock_core::{Lease, LockGuard, Result};

use super::attempt::{JobRun, LAST_WRITES};
use super::plan::{Plan, Step};
use super::{Server, View, after};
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
        let clock = self.job.locks.clock();
        tokio::select! {
            biased;
            written = self.write(&lease, &mut view, missed) => written?,
            () = after(&shutdown, clock, LAST_WRITES) => return Ok(Duration::ZERO),
        }
        self.report_state(&view);
        lease.check(Duration::ZERO)?;

        let (began, has_started) = (clock.now(), !shutdown.is_cancelled());
        self.attempt(lease, view, work).await;
        if let Some(pause) = pause.filter(|_| has_started) {
            tokio::select! {
                biased;
                () = self.job.keep_pause(pause, began) => {}
                () = after(&shutdown, clock, LAST_WRITES) => {}
            }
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
            let step = match self.plan.step(&view.record, self.now(&view)) {
                // `Job::run` may have held the lock until it was too late, and done the work.
                Step::Miss(last) if self.has_marker(last).await? => Step::Start(last),
                step => step,
            };
            let missed = match step {
                Step::Wait(wait) => {
                    self.report_state(&view);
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

    /// Returns the time up to which this replica's schedule owes nothing, when it is registered.
    async fn since(&self, view: &View) -> Result<Millis> {
        let record = &view.record;
        let known = self.plan.position(record).map(|at| record.schedules[at].since);
        let Some(began) = self.began(view) else {
            // This replica was already serving, so the record has been lost or reset.
            return Ok(known.unwrap_or(record.written.min(self.now(view).shared)));
        };
        if !record.schedules.is_empty() {
            // A changed schedule reaches into the past only as far as the job was behind.
            let behind_since = record.next.map_or(began, |next| next.saturating_sub(1));
            return Ok(began.min(behind_since).max(known.unwrap_or(0)));
        }
        if let Some(start) = self.plan.policy.starting_at {
            let oldest = began.saturating_sub(millis(self.plan.policy.start_within));
            return Ok(start.saturating_sub(1).clamp(oldest, began));
        }
        // If the occurrence before the latest has a marker, the job was running with `Job::run`.
        // The deployment that introduces `serve` may have interrupted the latest one.
        let latest = self.plan.at_or_before(began).and_then(|latest| latest.checked_sub(1));
        match latest.and_then(|time| self.plan.at_or_before(time)) {
            Some(previous) if self.has_marker(previous).await? => Ok(previous),
            _ => Ok(began),
        }
    }

    async fn has_marker(&self, time: Millis) -> Result<bool> {
        self.job.marker(&self.occurrence_name(time), Duration::ZERO).exists().await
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
        view.snapshot = view.record.write(&self.job.locks, lease, &view.snapshot, now).await?;
        self.copy = Some((view.record.clone(), view.snapshot.version()));
        if missed > 0 {
            self.report(RecipeEvent::JobMissed { count: missed });
        }
        Ok(())
    }
}
