//! Renewing a held lock, and recording what each renewal has achieved.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use super::hold::Hold;
use super::interval::After;
use super::overdue::Unanswered;
use super::state::{Failing, State};
use super::validity::{Sent, Validity};
use crate::backend::{Renewal, Verb, is_timed_out};
use crate::clock::Moment;
use crate::error::{Effect, Error, Operation, Result};
use crate::limiter::{Demand, Priority, rest_of};
use crate::loss::{AtRisk, Loss};
use crate::observe::{EventKind, HoldOutcome};
use crate::value::Ttl;

/// The minimum timeout for a renewal.
const MIN_RENEWAL_TIMEOUT: Duration = Duration::from_millis(1);

/// The exclusive right to send a request that changes the lease, held until dropped.
///
/// A tokio mutex would do the same, but add about 40 bytes to every held lock.
pub(super) struct LeaseChange<'a>(&'a Hold);

impl Drop for LeaseChange<'_> {
    fn drop(&mut self) {
        self.0.state().busy = false;
        self.0.changed.notify_waiters();
    }
}

impl Hold {
    /// Waits for any in-flight lease change to finish, and reserves the next one.
    ///
    /// Gives up after `timeout`, because the other request's task may not be getting polled.
    pub(super) async fn begin_change(&self, timeout: Duration) -> Result<LeaseChange<'_>> {
        let waiting = async {
            loop {
                let changed = self.changed.notified();
                if let Some(change) = self.try_begin_change() {
                    return Ok(change);
                }
                changed.await;
            }
        };
        self.bound.engine.limited(timeout, waiting).await
    }

    /// Reserves the next lease change, unless one is in flight.
    pub(super) fn try_begin_change(&self) -> Option<LeaseChange<'_>> {
        let was_busy = std::mem::replace(&mut self.state().busy, true);
        (!was_busy).then(|| LeaseChange(self))
    }

    /// Renews once for a caller, with either a new TTL or the current one.
    pub(crate) async fn renew(self: &Arc<Self>, ttl: Option<Ttl>) -> Result<()> {
        self.renew_since(ttl, Some(self.now())).await
    }

    /// Renews once. If a caller has been waiting `since` some time, any wait for an unresponsive
    /// store counts towards the timeout.
    ///
    /// A release ends the hold first, so no renewal begins after it (guarantee G4, bug B-W5).
    pub(super) async fn renew_since(
        self: &Arc<Self>,
        ttl: Option<Ttl>,
        since: Option<Moment>,
    ) -> Result<()> {
        let engine = &self.bound.engine;
        let nothing_sent = |error: Error| error.with_effect(Effect::NotApplied);
        let _change = self.begin_change(engine.request_timeout).await.map_err(nothing_sent)?;
        let rest = since.map(|since| rest_of(engine.request_timeout, self.now().since(since)));
        self.stop_if_due();
        if self.over().is_some() {
            return Err(self.lost_error());
        }
        let began = self.now();
        let mut slot = tokio::select! {
            biased;
            slot = engine.enter(self.renewal_demand(since)) => {
                slot.map_err(|error| self.record_failure(error, began))?
            }
            _ = self.wait_for_end() => return Err(self.lost_error()),
        };
        let limit =
            self.renewal_timeout().min(rest.map_or(Duration::MAX, |rest| rest.min(slot.timeout())));
        let ttl = ttl.unwrap_or_else(|| self.ttl());
        let (mut sent, unanswered) = (None, Unanswered::new());
        let send = |_| {
            sent = Some(self.record_sent(ttl));
            let lock = Arc::clone(&self.bound.lock);
            unanswered.run(async move { (*lock).renew(ttl).await })
        };
        let over = async {
            loop {
                let changed = self.changed.notified();
                if self.over().is_some() {
                    return;
                }
                changed.await;
            }
        };
        let response = tokio::select! {
            biased;
            () = self.wait_until_settled(began), if since.is_none() => return Ok(()),
            response = self.bound.request(Verb::Renew, limit, send) => response,
            () = over => return Err(self.lost_error()),
        };
        slot.record(&response);
        match response {
            Ok(Renewal::Renewed(grant)) if grant.fencing == self.grant.fencing => {
                sent.map_or(Ok(()), |sent| self.confirm(sent))
            }
            Ok(Renewal::Renewed(_) | Renewal::Lost) => {
                self.end(HoldOutcome::Lost(Loss::NotYours));
                Err(self.lost_error())
            }
            Err(error) => {
                if error.effect() == Effect::NotApplied
                    && let Some(sent) = sent
                {
                    self.refute(sent)?;
                }
                let error = self.record_failure(error, began);
                unanswered.keep_waiting(sent.map(|sent| (self, sent)), |_, one, _| Some(*one));
                Err(error)
            }
        }
    }

    /// Describes this lock's renewal to the request limiter. A caller's request is never a retry.
    pub(super) fn renewal_demand(&self, since: Option<Moment>) -> Demand<'_> {
        let is_retry = since.is_none() && self.state().at_risk().is_some();
        Demand {
            is_retry,
            since,
            ..Demand::new(Priority::Renewal(self.stop_at()), self.bound.key())
        }
    }

    /// Returns the timeout for a renewal sent now, after which it counts as failed and is retried.
    pub(super) fn renewal_timeout(&self) -> Duration {
        let half = self.stop_at().since(self.now()) / 2;
        let timeout = self.renewals().timeout.unwrap_or(Duration::MAX);
        self.bound.engine.request_timeout.min(timeout).min(half.max(MIN_RENEWAL_TIMEOUT))
    }

    /// Records that a renewal is being sent. A shorter TTL moves the deadline earlier.
    pub(super) fn record_sent(&self, ttl: Ttl) -> Sent {
        let (now, margins) = (self.now(), self.bound.engine.margins);
        self.change_validity(self.state(), |validity| validity.send(now, ttl, margins))
    }

    /// Records and reports that a renewal took effect.
    pub(super) fn confirm(&self, sent: Sent) -> Result<()> {
        self.apply_response(|validity| validity.confirm(sent, self.bound.engine.margins))?;
        self.record_success(sent);
        Ok(())
    }

    /// Likewise for an overdue renewal. It is ignored if a later one has succeeded.
    pub(super) fn confirm_late(&self, sent: Sent) {
        let (now, margins) = (self.now(), self.bound.engine.margins);
        let mut is_extended = false;
        let _ = self.apply_response(|validity| {
            let before = validity.deadline();
            validity.confirm_late(sent, now, margins);
            is_extended = validity.deadline() > before;
        });
        if is_extended {
            // After half of the lease, the retries are further along than a new renewal would be.
            if now.since(sent.at()) < self.ttl().as_duration() / 2 {
                self.state().cold.get_or_insert_default().settled_at = now;
                self.changed.notify_waiters();
            }
            self.record_success(sent);
        }
    }

    fn record_success(&self, sent: Sent) {
        self.bound.engine.latency.record_renewal(self.now().since(sent.at()));
        if let Some(cold) = &mut self.state().cold {
            cold.failing = None;
        }
        self.bound.report(EventKind::Renewed { ttl: self.ttl().as_duration() });
    }

    /// Records that a renewal had no effect.
    pub(super) fn refute(&self, sent: Sent) -> Result<()> {
        self.apply_response(|validity| validity.refute(sent))
    }

    /// Applies a response, unless it arrived after the stop time: a loss is final.
    fn apply_response(&self, change: impl FnOnce(&mut Validity)) -> Result<()> {
        self.stop_if_due();
        let state = self.state();
        if state.over.is_some() {
            drop(state);
            return Err(self.lost_error());
        }
        self.change_validity(state, change);
        Ok(())
    }

    /// Updates the validity and wakes the tasks whose timers depend on it.
    fn change_validity<T>(
        &self,
        mut state: MutexGuard<'_, State>,
        change: impl FnOnce(&mut Validity) -> T,
    ) -> T {
        let before = state.validity.deadline();
        let changed = change(&mut state.validity);
        if state.auto_renewing && state.validity.deadline() != before {
            let due = self.next_due(&state, After::Renewal);
            self.renewal_queues.reschedule(&self.bound, due);
        }
        drop(state);
        self.changed.notify_waiters();
        changed
    }

    /// Reports the failure of the renewal that `began` at this time. A failure leaves the outcome
    /// unknown and does not lose the lock (guarantee G3), unless it reaches the caller's limit.
    pub(super) fn record_failure(&self, error: Error, began: Moment) -> Error {
        let is_timeout = is_timed_out(&error);
        let (cause, now) = (self.bound.explain(error, Operation::Renew), self.now());
        let mut state = self.state();
        if state.over.is_some() {
            drop(state);
            return self.lost_error(); // released while the renewal was in flight
        }
        let cold = state.cold.get_or_insert_default();
        cold.failures = cold.failures.saturating_add(1);
        let failing = cold.failing.get_or_insert_with(|| Failing {
            risk: AtRisk { failures: 0, cause: cause.clone() },
            since: began,
            longest_wait: Duration::ZERO,
            telling: cause.clone(),
        });
        let failures = failing.risk.failures.saturating_add(1);
        failing.risk = AtRisk { failures, cause: cause.clone() };
        if !is_timeout || now.since(began) >= failing.longest_wait {
            failing.telling = cause.clone();
        }
        failing.longest_wait = failing.longest_wait.max(now.since(began));
        let is_last = cold.renewals.max_failures.is_some_and(|max| failures >= max.get());
        let last = is_last.then(|| failing.cause(now));
        drop(state);
        if let Some(cause) = last {
            self.end(HoldOutcome::Lost(Loss::GaveUp { failures, cause }));
            return self.lost_error();
        }
        self.changed.notify_waiters();
        let kind = EventKind::AtRisk { failures, cause: cause.clone() };
        self.bound.report(kind);
        cause
    }
}
