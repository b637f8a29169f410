//! The ways in which a holder ends its hold.
//!
//! Each of them stops the renewals through [`Hold::end`], which also tells the leases and the
//! observers. It then says whether the store is *settled*, meaning that nothing is left to send.
//! Whatever is not settled when the guard goes away, because a request failed or was cancelled, is
//! released in the background by [`Hold::drop_guard`]. That is the only code that retries after
//! its caller has gone, and only a release reports `Released`.
//!
//! | | `release` | drop | `pass_on` | `detach` | `forget` |
//! |---|---|---|---|---|---|
//! | waits for tasks from `Lease::spawn` | no | yes | no | no | no |
//! | a renewal in flight | is awaited | is awaited | is awaited, then dropped | is awaited, then dropped | goes on |
//! | sends | a release | a release | a hand-over to the ticket | nothing | nothing |
//! | blocks stray acquisitions with a tombstone | yes | yes | yes | no | no |
//! | if it fails or is cancelled | drop | retries until the lease has expired, up to a minute | drop | drop | cannot fail |
//! | outcome for observers | `GivenBack` | `GivenBack` | `Detached` | `Detached` | `Forgotten` |
//! | followed by `Released` | yes | yes | if it fails or is cancelled | if it is cancelled | no |
//!
//! A renewal is awaited for up to a request timeout. If the deadline has passed, observers see
//! `Lost` instead of the outcome in the table.
//!
//! A loss ends the hold too. It sends nothing and settles nothing, so the guard still releases.

use std::mem::DropGuard;
use std::sync::Arc;

use super::hold::Hold;
use super::notice::PendingLine;
use super::release::Releaser;
use super::renewal::LastRenewal;
use super::settlement::{NotHeld, ReleaseOutcome, ReleaseRequest};
use super::tasks;
use crate::backend::Release;
use crate::clock::Moment;
use crate::engine::Bound;
use crate::engine::wait_queue::WakeHead;
use crate::error::{Error, ErrorKind, Operation, Result};
use crate::limiter::Priority;
use crate::loss::Loss;
use crate::observe::{Counters, EventKind, HoldOutcome};

impl Hold {
    /// Releases once, failing with [`ErrorKind::Lost`] if the lock had already been lost (guarantee
    /// G4).
    pub(crate) async fn release(self: &Arc<Self>) -> Result<()> {
        let outcome = Releaser { hold: self, is_retry: false }.run().await;
        let explain = |error| self.bound.explain(error, Operation::Release);

        // Report a known loss even if the backend is not responding now.
        self.check_not_lost().map_err(explain)?;
        if outcome?.proves_loss { Err(explain(self.lost_before("the release"))) } else { Ok(()) }
    }

    /// Hands the key to `ticket`, an owner that never uses it (guarantee H1).
    pub(crate) async fn pass_on(&self, ticket: &Bound) -> Result<()> {
        self.end_after_renewals().await;
        self.check_not_lost()?;
        // After the expiry, the store may have granted the key again to a stray attempt.
        let stray = self.state().stray;
        if stray && self.now() >= self.deadline() {
            return Err(self.lost_before("it could be passed on"));
        }

        // A hand-over is this owner's release too, so the release after a failed one may find the
        // key gone.
        let request = ReleaseRequest::begin(self);
        let transferred = self.bound.transfer_to(ticket, Priority::Release).await;
        request.end(self, &transferred);

        let is_held = transferred?.is_some();
        let response = if is_held { Release::Released } else { Release::NotHeld };
        self.state().settlement.record_outcome(ReleaseOutcome::new(response, NotHeld::ProvesLoss));
        if !is_held {
            return Err(self.lost_before("it could be passed on"));
        }

        // If this owner got the key again, through a late request or a reused token, a late copy of
        // the hand-over would revive the ticket.
        if stray || !self.bound.claim.has_new_owner() {
            self.bound.leave_tombstone_for(ticket).await?;
        }
        self.mark_settled();
        Ok(())
    }

    /// Leaves the lease in the store, for another process to resume.
    pub(crate) async fn detach(&self) {
        self.end_after_renewals().await;
        self.mark_settled();
    }

    /// Leaves the lease in the store until it expires.
    pub(crate) fn forget(&self) {
        self.end(HoldOutcome::Forgotten);
        self.mark_settled();
    }

    /// Releases in the background unless the store is settled, once the hold's tasks have ended.
    ///
    /// This also applies to a lost lock, whose lease may last a little longer or come back through
    /// a stray request.
    #[inline]
    pub(crate) fn drop_guard(self: &Arc<Self>) {
        let is_settled = self.state().settlement.is_settled();
        if !is_settled && !tasks::postpone_release(self) {
            self.release_in_background();
        }
    }

    /// Releases on the acquisition's runtime, because a guard cannot await in `drop`.
    pub(super) fn release_in_background(self: &Arc<Self>) {
        self.end(HoldOutcome::GivenBack);

        let hold = Arc::clone(self);
        // If that runtime shuts down first, the client's next request on another one takes over.
        self.bound.spawn_release(|pending_release| async move {
            let give_up = hold.latest_expiry();
            let release = |is_retry| Releaser { hold: &hold, is_retry }.run();
            if let Err(cause) = hold.bound.retry_until(give_up, pending_release, release).await {
                hold.bound.report(EventKind::ReleaseFailed { cause });
            }
        });
    }

    /// Returns a time by which the lease will certainly have expired.
    fn latest_expiry(&self) -> Moment {
        let state = self.state();
        if state.validity.is_in_doubt() {
            return Moment::NEVER;
        }

        // A change of TTL may have taken effect although the holder does not rely on it.
        let longest = state.renewal().longest_ttl();
        self.now().after(longest.max(state.validity.ttl().as_duration()))
    }

    /// Ends the hold as detached, or as lost if it has reached `max_hold`. None of its renewals is
    /// left in flight.
    async fn end_after_renewals(&self) {
        let last_renewal = LastRenewal::wait(self).await;
        let hold_until = self.state().hold_until();
        let is_overdue = self.now() >= hold_until;
        self.end(if is_overdue { HoldOutcome::Lost(Loss::MaxHold) } else { HoldOutcome::Detached });
        last_renewal.abandon().await;
    }

    fn check_not_lost(&self) -> Result<()> {
        let is_lost = matches!(self.state().over, Some(HoldOutcome::Lost(_)));
        if is_lost { Err(self.lost_error()) } else { Ok(()) }
    }

    /// Builds the error for a request that found the key not held by this owner.
    #[cold]
    fn lost_before(&self, what: &str) -> Error {
        let now = self.now();
        let state = self.state();
        let has_run_out = !state.auto_renewing && now >= state.validity.deadline();
        let why =
            if has_run_out { "; its TTL ran out while automatic renewal was off" } else { "" };

        let message = format!(
            "the lease was lost before {what}, so another owner may have held the lock in the \
             meantime{why}"
        );
        Error::new(ErrorKind::Lost, message)
    }

    fn mark_settled(&self) {
        self.state().settlement.mark_settled();
    }

    /// Ends the hold, unless it has already ended.
    pub(crate) fn end(&self, outcome: HoldOutcome) {
        let mut state = self.state();
        if state.over.is_some() {
            return;
        }

        state.over = Some(outcome.clone());
        if state.auto_renewing {
            self.renewal_queues.remove(&self.bound);
        }
        let is_loss = matches!(outcome, HoldOutcome::Lost(_));
        // The holder may call `drain` as soon as it knows, before this thread has logged the loss.
        let _unlogged = is_loss.then(|| {
            let line = PendingLine { since: self.now(), is_queued: false };
            state.cold.get_or_insert_default().pending_line = Some(line);
            let counters = &self.bound.engine.source.counters;
            counters.begin_background();
            DropGuard::new(counters, Counters::end_background)
        });
        let cancellation = state.cold.as_ref().and_then(|cold| cold.cancellation.clone());
        drop(state);
        self.changed.notify_waiters();

        // After a release, this client's waiters are woken when the store has responded.
        if !matches!(outcome, HoldOutcome::GivenBack) {
            self.bound.engine.wait_queues.record_release(self.bound.key(), WakeHead::Always);
        }
        if is_loss && let Some(cancellation) = cancellation {
            self.cancel_for_loss(&cancellation);
        }

        // The holder is told first, because the subscriber can block.
        self.report_end(outcome);
        if is_loss {
            self.record_logged();
        }
    }

    /// Removes the hold from the client's counts and reports its end, at most once. A lock released
    /// after its deadline is reported as lost, even if the store confirms the release and the
    /// caller gets `Ok`.
    pub(super) fn report_end(&self, outcome: HoldOutcome) {
        let now = self.now();
        let mut state = self.state();
        if !std::mem::take(&mut state.counted) {
            return;
        }

        let deadline = state.deadline();
        let is_late = now >= deadline;
        let outcome = match outcome {
            HoldOutcome::Lost(_) => outcome,
            _ if is_late => HoldOutcome::Lost(state.loss_by_time(now)),
            _ => outcome,
        };
        state.reported_lost = matches!(outcome, HoldOutcome::Lost(_));
        drop(state);

        self.bound.engine.source.counters.end_hold();
        self.bound.engine.own.end_hold(self.bound.key());
        let held = now.min(deadline).since(self.since);
        self.bound.report(EventKind::HoldEnded { outcome, held });
    }
}
