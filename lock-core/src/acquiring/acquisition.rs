//! The attempt-and-wait loop of an acquisition, and its cleanup.

use std::sync::Arc;

use tracing::Level;

use super::listening::Listener;
use super::observations::Observations;
use super::owner::UndoState;
use super::schedule::{Schedule, Wait, WaitSettings};
use super::timing::Timing;
use super::wait::Arrival;
use crate::backend::Mode;
use crate::clock::Moment;
use crate::engine::wait_queue::{QueueState, Received, Waiter};
use crate::engine::{Bound, Engine};
use crate::error::{Effort, Error, ErrorKind, Operation, Result};
use crate::holding::{Hold, HoldSettings};
use crate::observe::{AcquireOutcome, EventKind};

/// An acquisition in progress.
///
/// Dropping it at any point undoes any request whose outcome is unknown (guarantees U1, G5).
pub(crate) struct Acquisition {
    pub(super) bound: Bound,
    pub(super) holding: HoldSettings,
    pub(super) settings: WaitSettings,
    pub(super) timing: Timing,
    pub(super) schedule: Schedule,
    /// The position in the local wait queue. `None` before the first wait and after the grant.
    pub(super) waiter: Option<Waiter>,
    pub(super) listener: Listener,
    pub(super) attempts: u32,
    /// When the acquisition started using its current owner token.
    pub(super) owner_since: Moment,
    pub(super) observed: Observations,
    pub(super) undo_state: UndoState,
    /// Whether the `Waiting` event, which is reported only once, has been sent.
    reported_waiting: bool,
    /// The outcome to report if the future is dropped now.
    outcome: AcquireOutcome,
    /// Whether the end has been counted and reported.
    ended: bool,
}

/// What to do after a wait.
pub(super) enum Next {
    /// Make an attempt. `last` is true if the retry strategy is exhausted.
    Attempt { last: bool },
    /// Give up: the retry strategy is exhausted and the final attempt has been made.
    GiveUp,
    /// Accept the grant from a hand-over.
    Accept(Received),
    /// Wait again, in [another queue](super::watching).
    Requeue,
}

impl Acquisition {
    pub(crate) fn new(bound: Bound, holding: HoldSettings, settings: WaitSettings) -> Self {
        let now = bound.engine.clock.now();
        bound.engine.source.counters.begin_acquisition(settings.standby);
        bound.report(EventKind::AcquireStarted);

        Self {
            bound,
            holding,
            timing: Timing::new(now, settings.wait),
            schedule: Schedule::new(now),
            settings,
            waiter: None,
            listener: Listener::default(),
            attempts: 0,
            owner_since: now,
            observed: Observations::default(),
            undo_state: UndoState::default(),
            reported_waiting: false,
            outcome: AcquireOutcome::Dropped,
            ended: false,
        }
    }

    /// Acquires the lock, waiting as configured.
    ///
    /// The futures that wait are boxed, so that an uncontended acquisition need not copy them.
    pub(crate) async fn run(&mut self) -> Result<Arc<Hold>> {
        let outcome = match self.settings.cancelled.clone() {
            None => self.until_granted().await,
            Some(token) => {
                let waiting = Box::pin(token.run_until_cancelled(self.until_granted())).await;
                waiting.unwrap_or_else(|| {
                    Err(Error::new(ErrorKind::Cancelled, "the caller cancelled the acquisition"))
                })
            }
        };
        let outcome = match outcome {
            Err(error) if error.is_held_by_another() && !self.ends_watch(&error) => {
                Err(Box::pin(self.give_up(error)).await)
            }
            outcome => outcome,
        };

        self.outcome = match &outcome {
            Ok(hold) => AcquireOutcome::Acquired { fencing: hold.fencing },
            Err(error) if self.ends_watch(error) => AcquireOutcome::Acquired { fencing: None },
            Err(error) => AcquireOutcome::NotAcquired(error.kind()),
        };
        let hold = outcome.map_err(|error| {
            let explained = self.bound.explain(error, Operation::Acquire);
            explained.with_effort(self.effort())
        })?;

        self.end(); // an acquisition ends before its hold begins
        hold.begin();
        Ok(hold)
    }

    /// Ends a wait for a key that has stayed held, within the grace period (guarantee W1).
    ///
    /// If its place in the store's queue would outlast the process, it leaves before it returns.
    /// The caller may be about to exit, and a dead writer's place keeps new readers out.
    async fn give_up(&mut self, mut error: Error) -> Error {
        let engine = Arc::clone(&self.bound.engine);
        let grace_ends = self.timing.end_of_grace(&engine.latency);
        // A retry strategy can be exhausted long before the deadline.
        let grace_ends = grace_ends.min(self.now().after(engine.latency.grace()));

        let departs = self.undo_state.in_store && engine.provider.info().has_lasting_places;
        if departs {
            self.outcome = AcquireOutcome::NotAcquired(error.kind());
            self.end(); // the undo's events must follow the end event
            self.undo();
        }
        if error.is_timed_out() && !self.observed.is_after_restart() {
            error = self.explain_timeout(error).await;
        }
        if departs {
            tokio::select! {
                biased;
                () = engine.own.wait_for_undos(self.bound.key()) => {}
                () = engine.clock.sleep_until(grace_ends) => {}
            }
        }
        error
    }

    /// Alternates attempts and waits until the key is granted or the acquisition fails.
    async fn until_granted(&mut self) -> Result<Arc<Hold>> {
        let mut next = self.begin().await?;
        loop {
            let last = match next {
                Next::Accept(received) => match self.accept(received, self.now()) {
                    Ok(hold) => return Ok(hold),
                    Err(_too_late) => false,
                },
                Next::Requeue => {
                    next = Box::pin(self.park(Arrival::WithoutAttempt)).await?;
                    continue;
                }
                Next::GiveUp => return Err(self.retries_exhausted()),
                Next::Attempt { last } => last,
            };

            let held_before = self.observed.held;
            if let Some(hold) = self.attempt().await? {
                return Ok(hold);
            }

            // A holder in this client may have handed the key over during the attempt.
            next = match self.waiter.as_ref().and_then(Waiter::take_grant) {
                Some(received) => match self.accept(received, self.now()) {
                    Ok(hold) => return Ok(hold),
                    // The key is ours in the store, but an attempt must not overrun the wait.
                    Err(_too_late) => {
                        self.check_may_wait()?;
                        Next::Attempt { last: false }
                    }
                },
                None => {
                    self.check_may_wait()?;
                    if last {
                        return Err(self.retries_exhausted());
                    }
                    if self.observed.held && !held_before {
                        self.report_waiting();
                    }
                    Box::pin(self.park(Arrival::AfterAttempt)).await?
                }
            };
        }
    }

    /// Decides the first step. If there are local waiters, queues behind them without an attempt.
    async fn begin(&mut self) -> Result<Next> {
        if self.bound.engine.own.is_releasing(self.bound.key()) {
            self.wait_for_release().await;
        }

        if self.settings.wait != Wait::No {
            if !self.bound.engine.foreign.is_empty() {
                self.leave_to_foreign_lockers().await;
            }
            if self.bound.engine.wait_queues.has(self.bound.key()) {
                self.report_waiting();
                return Box::pin(self.park(Arrival::WithoutAttempt)).await;
            }
        }
        Ok(Next::Attempt { last: false })
    }

    /// Waits for this client's in-flight release of the key. Otherwise a guard that was just
    /// dropped would look like another owner.
    async fn wait_for_release(&mut self) {
        let Engine { own, clock, request_timeout, .. } = &*self.bound.engine;
        let limit = self.timing.limit_own_release(*request_timeout);
        tokio::select! {
            biased;
            () = own.wait_for_release(self.bound.key()) => {}
            () = clock.sleep(limit) => {}
        }
        self.timing.record_own_release(clock.now());
    }

    /// Waits out the quiet period on a contested key that this client has just released.
    async fn leave_to_foreign_lockers(&mut self) {
        let Engine { foreign, clock, .. } = &*self.bound.engine;
        if let Some(quiet) = foreign.quiet_until(self.bound.key(), clock.now()) {
            clock.sleep_until(quiet.min(self.timing.deadline())).await;
        }
    }

    /// Fails if the caller does not want to wait, or the deadline has passed.
    fn check_may_wait(&self) -> Result<()> {
        if self.settings.wait == Wait::No {
            return Err(self.not_acquired(ErrorKind::Contended, ""));
        }
        if self.now() >= self.timing.deadline() {
            return Err(self.not_acquired(ErrorKind::TimedOut, ", and the wait timed out"));
        }
        Ok(())
    }

    fn report_waiting(&mut self) {
        if std::mem::replace(&mut self.reported_waiting, true) {
            return;
        }
        let waiting = EventKind::Waiting { remaining: self.observed.remaining() };
        self.bound.report(waiting);
    }

    fn retries_exhausted(&self) -> Error {
        self.not_acquired(ErrorKind::Contended, ", and the retry strategy is exhausted")
    }

    /// Builds the final error. If the last attempt failed, its error takes precedence over `kind`.
    fn not_acquired(&self, kind: ErrorKind, why: &str) -> Error {
        // A permit is denied by all holders collectively, so holding one is not to blame.
        let is_permit = matches!(self.bound.claim.mode(), Mode::Permit { .. });
        let ours = !is_permit && self.bound.engine.own.is_held(self.bound.key());
        self.observed.error(kind, why, &self.timing, self.now(), ours)
    }

    /// Counts and reports the end of the acquisition, at most once.
    fn end(&mut self) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }

        let standby = self.settings.standby;
        self.bound.engine.source.counters.end_acquisition(standby);
        if self.bound.engine.reporter.is_listening(Level::DEBUG) {
            let outcome = self.outcome;
            let effort = self.effort();
            self.bound.report(EventKind::AcquireEnded { outcome, effort, standby });
        }
    }

    fn effort(&self) -> Effort {
        Effort { attempts: self.attempts, waited: self.now().since(self.timing.started()) }
    }

    pub(super) fn now(&self) -> Moment {
        self.bound.engine.clock.now()
    }

    /// Returns whether this acquisition, or another in its queue, has found the key held.
    pub(super) fn was_held(&self) -> bool {
        self.observed.was_held
            || self.waiter.as_ref().is_some_and(|waiter| waiter.queue_state().was_held)
    }

    /// Updates the wait queue's shared state, if this acquisition is in a queue.
    pub(super) fn update_queue_state(&self, change: impl FnOnce(&mut QueueState)) {
        if let Some(waiter) = &self.waiter {
            waiter.update_queue_state(change);
        }
    }

    /// Records whether the store's queue will notify this waiter of a release.
    pub(super) fn set_queued(&self, queued: bool) {
        self.waiter.iter().for_each(|waiter| waiter.set_queued(queued));
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        if self.undo_state.in_flight {
            let now = self.now();
            self.update_queue_state(|state| state.end_request(now));
        }
        self.end();
        self.undo(); // the undo's events must follow the end event
    }
}
