//! What a replica does while it holds the job's lock, up to the start of an attempt.

use std::fmt::Display;
use std::time::Duration;

use lock_core::observe::{RecipeEvent, RunOutcome};
use lock_core::{Error, ErrorKind, Lease, LockGuard, Result};

use super::attempt::LAST_WRITES;
use super::ledger::Ending;
use super::memory::Stored;
use super::plan::{Plan, Step, Unattempted};
use super::{JobRun, Server, View, after};
use crate::job::Spacing;
use crate::markers::Marker;
use crate::record::{Entry, Millis, millis};

/// How long a request waits for `at_least`. It is declined if that takes longer.
const REQUEST_PATIENCE: Duration = Duration::from_secs(5);

/// The result of bringing the record up to date.
enum Prepared {
    /// Nothing can be started for this long.
    Wait(Duration),
    /// An attempt is due. Changes to the record have not been written yet.
    Due { view: Box<View>, counts: Unattempted, pause: Option<LockGuard> },
}

impl Server<'_> {
    /// Brings the record up to date, and makes at most one attempt. Returns how long to wait.
    pub(super) async fn turn<E, W, F>(&mut self, lease: Lease, work: &mut W) -> Result<Duration>
    where
        W: FnMut(JobRun) -> F,
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        let shutdown = self.shutdown.clone();
        let prepared = shutdown.run_until_cancelled(self.prepare(&lease)).await;
        let (mut view, counts, pause) = match prepared.transpose()? {
            None => return Ok(Duration::ZERO),
            Some(Prepared::Wait(wait)) => return Ok(wait),
            Some(Prepared::Due { view, counts, pause }) => (*view, counts, pause),
        };

        // The attempt is counted before the work starts, so that it counts even after a crash.
        let now = self.now().shared;
        Plan::begin(&mut view.record, |occurrence| Entry::start(&lease, occurrence, now));
        let clock = self.job.locks.clock();
        tokio::select! {
            biased;
            written = self.write(&lease, &mut view, counts) => written?,
            () = after(&shutdown, clock, LAST_WRITES) => return Ok(Duration::ZERO),
        }

        if let Some(request) = view.record.running_request()
            && self.is_withdrawn(request.id).await?
        {
            request.declined = Some("it was withdrawn".to_owned());
            self.write(&lease, &mut view, Unattempted::default()).await?;
            return Ok(Duration::ZERO);
        }

        self.report_state();
        lease.check(Duration::ZERO)?;

        let spacing = Spacing::begin(self.job, pause.filter(|_| !shutdown.is_cancelled()));
        self.attempt(lease, view, work).await;
        tokio::select! {
            biased;
            () = spacing.finish() => {}
            () = after(&shutdown, clock, LAST_WRITES) => {}
        }
        Ok(Duration::ZERO)
    }

    /// Takes and writes the plan's steps, until an attempt is due or there is nothing left to do.
    async fn prepare(&mut self, lease: &Lease) -> Result<Prepared> {
        let mut view = self.read().await?;
        if view.snapshot.version().map(|version| version.token) > lease.fencing_token() {
            lease.check(Duration::ZERO)?;
            let message = "the job's record has a larger fencing token than its lock, so a clock \
                was ahead or the store has lost data; if this persists, reset the job";
            self.report_error(Error::new(ErrorKind::Corrupt, message));
            return Ok(Prepared::Wait(self.poll_interval()));
        }

        self.read_control().await?;
        let now = self.now().shared;
        let until_join =
            self.unregistered_since().map(|began| self.plan.until_join(&view.record, began, now));
        if let Some(wait) = until_join.filter(|wait| !wait.is_zero()) {
            return Ok(Prepared::Wait(wait));
        }

        Plan::note_if_behind(&mut view.record, now);
        let mut control_read_at = now;
        if self.must_write(&view) {
            self.restore_and_register(lease, &mut view).await?;
        }

        loop {
            // Choose a step, and check it against what the record cannot show.
            let step = match self.step(&view) {
                // `Job::run` may have held the lock until it was too late, and done the work.
                Step::Miss(last) if self.has_marker(last).await? => Step::Start(last),
                // The writes have taken so long that a pause may have begun before this occurrence.
                Step::Start(time) if time > control_read_at => {
                    self.read_control().await?;
                    control_read_at = self.now().shared.max(time);
                    continue;
                }
                // It may have been withdrawn since it was read.
                Step::Request if !self.take_request().await? => continue,
                step => step,
            };

            // Move the record on to the occurrence or request that the step is about.
            let now = self.now();
            let counts = match step {
                Step::Wait(wait) | Step::Hold(wait) => {
                    self.report_state();
                    return Ok(Prepared::Wait(wait));
                }
                Step::Miss(last) => self.plan.miss(&mut view.record, last),
                Step::Skip(last) => {
                    let is_paused = true;
                    self.plan.skip(&mut view.record, last, is_paused)
                }
                Step::Start(time) => self.plan.open(&mut view.record, time),
                Step::Correct => self.plan.correct(&mut view.record, &self.inbox.control, now),
                Step::Request => {
                    self.answer_request(&mut view.record);
                    Unattempted::default()
                }
                Step::Refresh | Step::Recover | Step::GiveUp | Step::Retry => {
                    Unattempted::default()
                }
            };

            // Decide what becomes of it. An earlier success takes precedence over the step.
            let is_declined = step == Step::Request && view.record.running().is_none();
            let is_done = !is_declined && self.is_done(&view).await?;
            let now = self.now().shared;
            let outcome = match step {
                _ if is_declined => None,
                _ if is_done => {
                    // A request for work that is already done makes no attempt.
                    if step == Step::Request
                        && let Some(request) = view.record.running_request()
                    {
                        request.run.attempt = 0;
                    }
                    self.plan.end(&mut view.record, &Ending::Succeeded, now);
                    Some(RunOutcome::Skipped)
                }
                Step::Start(_) | Step::Retry if self.is_given_up(&view).await? => {
                    self.plan.give_up(&mut view.record);
                    Some(RunOutcome::GaveUp)
                }
                Step::Start(_) | Step::Retry | Step::Request => {
                    match (self.take_pause().await?, view.record.running_request()) {
                        (Ok(pause), _) => {
                            return Ok(Prepared::Due { view: Box::new(view), counts, pause });
                        }
                        (Err(wait), Some(request)) if wait > REQUEST_PATIENCE => {
                            let wait =
                                humantime::format_duration(Duration::from_secs(wait.as_secs()));
                            request.declined = Some(format!("`at_least` allows no run for {wait}"));
                            None
                        }
                        (Err(wait), _) => {
                            return Ok(Prepared::Wait(wait + self.deference(&view.record)));
                        }
                    }
                }
                Step::Recover => {
                    self.plan.recover(&mut view.record, now);
                    Some(RunOutcome::Interrupted)
                }
                Step::GiveUp => {
                    self.plan.give_up(&mut view.record);
                    Some(RunOutcome::GaveUp)
                }
                _ => None,
            };

            self.write(lease, &mut view, counts).await?;
            if let Some(outcome) = outcome {
                self.report(RecipeEvent::JobRun { outcome, took: None });
            }
        }
    }

    /// Writes this replica's copy of the record, with its schedule in it.
    async fn restore_and_register(&mut self, lease: &Lease, view: &mut View) -> Result<()> {
        let mut counts = Unattempted::default();
        match self.unregistered_since() {
            Some(began) if view.record.schedules.is_empty() => {
                let since = self.first_since(view, began).await?;
                self.plan.register(&mut view.record, since);
            }
            Some(began) => counts = self.plan.join(&mut view.record, &self.inbox.control, began),
            // This replica was already serving, so the record has been replaced or reset.
            None if self.plan.position(&view.record).is_none() => {
                let since = Plan::start_of(&view.record).min(self.now().shared);
                self.plan.register(&mut view.record, since);
            }
            None => {}
        }

        if self.plan.must_announce(&view.record) {
            // `Job::run` may have done the next occurrence early, and left a short marker.
            let now = self.now().shared;
            let time = match self.plan.after(now) {
                Some(next) if self.has_marker(next).await? => next,
                _ => now,
            };
            self.plan.announce(&mut view.record, time);
        }

        let was_lost = view.stored == Stored::Lost;
        self.write(lease, view, counts).await?;
        self.is_registered = true;

        if was_lost {
            // Not under this module's target, whose other warnings are events too.
            tracing::warn!(
                target: "lock_recipes",
                name = %self.job.name,
                "the store has lost changes to the job's record, so this replica has restored them"
            );
        }
        Ok(())
    }

    /// Returns the time up to which nothing is owed, for a job's first schedule.
    async fn first_since(&self, view: &View, began: Millis) -> Result<Millis> {
        let was_reset = view.snapshot.version().is_some() && view.record.last.is_none();
        if was_reset {
            return Ok(began);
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

    /// Takes the marker that spaces out runs, or returns how long it is still held.
    async fn take_pause(&self) -> Result<Result<Option<LockGuard>, Duration>> {
        let Some(pause) = &self.job.pause else { return Ok(Ok(None)) };
        match pause.clone().no_wait().acquire().await {
            Ok(guard) => Ok(Ok(Some(guard))),
            Err(error) if error.is_held_by_another() => {
                let wait = error.remaining().filter(|wait| !wait.is_zero());
                Ok(Err(wait.unwrap_or_else(|| self.poll_interval())))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns whether the occurrence in hand has succeeded.
    ///
    /// A marker is proof of that, whatever the record says. It may come from a replica that lost
    /// the lock, or from `Job::run`, which does not follow the record.
    async fn is_done(&self, view: &View) -> Result<bool> {
        let running = view.record.running().and_then(|(_, run)| run.occurrence.as_deref());
        match self.current_marker(view) {
            Some(_) if running.is_some_and(|name| view.record.has_succeeded(name)) => Ok(true),
            Some(marker) => marker.exists().await,
            None => Ok(false),
        }
    }

    async fn is_given_up(&self, view: &View) -> Result<bool> {
        let name = view.record.current.as_ref().and_then(|one| one.run.occurrence.as_ref());
        Box::pin(self.job.is_given_up(name)).await
    }

    async fn has_marker(&self, time: Millis) -> Result<bool> {
        self.job.marker(&self.plan.occurrence_name(time), Duration::ZERO).exists().await
    }

    /// Returns the marker of the attempt that is running, or else of the current occurrence.
    pub(super) fn current_marker(&self, view: &View) -> Option<Marker> {
        let current = view.record.current.as_ref().map(|current| (current.scheduled, &current.run));
        let (scheduled, run) = view.record.running().or(current)?;
        let until = self.plan.owed_until(&view.record, scheduled);
        let left = until.max(view.record.next.unwrap_or(0)).saturating_sub(self.now().shared);
        let left = Duration::from_millis(left).max(self.plan.retry_window(run.attempt));
        Some(self.job.marker(run.occurrence.as_ref()?, left))
    }

    /// Writes the record, and then reports the occurrences that it has closed without an attempt.
    async fn write(&mut self, lease: &Lease, view: &mut View, counts: Unattempted) -> Result<()> {
        let now = self.now().shared;
        view.snapshot = view.record.write(&self.job.locks, lease, &view.snapshot, now).await?;
        view.stored = Stored::Unchanged;
        self.memory.keep(view.record.clone(), view.snapshot.version());
        if counts.missed > 0 {
            self.report(RecipeEvent::JobMissed { count: counts.missed });
        }
        if counts.paused > 0 {
            self.report_pause(counts.paused);
        }
        Ok(())
    }
}
