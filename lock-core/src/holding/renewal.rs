//! Renewing one held lock, and reporting renewals that fail.

use std::sync::Arc;
use std::time::Duration;

use super::hold::Hold;
use super::lingering::Unanswered;
use super::renewing::Renewing;
use super::state::Failing;
use crate::backend::{Verb, is_timed_out};
use crate::clock::Moment;
use crate::error::{Effect, Error, Operation, Result};
use crate::limiter::{Budget, Demand, Priority};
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
        let change = async { Ok(self.wait_for(|| self.try_begin_change()).await) };
        self.bound.engine.limited(timeout, change).await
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
        let deadline = self.deadline();
        let reserve = || self.has_room_for_renewal().then(|| self.try_begin_change())?;
        let change = async { Ok(self.wait_for(reserve).await) };
        let change = engine.limited(engine.request_timeout, change).await;
        let _change = change.map_err(|error| error.with_effect(Effect::NotApplied))?;
        self.stop_if_due();
        let began = self.now();
        // A renewal that has succeeded in the meantime shows that the store is responding.
        let since = if self.deadline() > deadline { since.map(|_| began) } else { since };
        let mut slot = tokio::select! {
            biased;
            slot = engine.enter(self.renewal_demand(since)), if self.over().is_none() => {
                slot.map_err(|error| self.record_failure(error, began))?
            }
            _ = self.wait_for_end() => return Err(self.lost_error()),
        };
        if !self.state().may_renew() {
            return Err(self.lost_error());
        }
        let waited = began.since(since.unwrap_or(began));
        slot.budget = self.renewal_budget(slot.budget.after_waiting(waited));
        let ttl = ttl.unwrap_or_else(|| self.ttl());
        if ttl < self.ttl() && self.state().auto_renewing {
            // The lease may now end sooner, and background renewals wait for this request.
            slot.budget = slot.budget.at_most((ttl.as_duration() / 3).max(MIN_RENEWAL_TIMEOUT));
        }
        let unanswered = Unanswered::new();
        let send = |_| unanswered.run(self.now(), Renewing::alone(Arc::clone(self), ttl));
        let is_needless = || {
            let state = self.state();
            state.over.is_some() || since.is_none() && state.is_retry_needless(began)
        };
        let response = tokio::select! {
            biased;
            () = self.wait_for(|| is_needless().then_some(())) => Ok(()),
            response = self.bound.request(Verb::Renew, &mut slot, send) => response.map(drop),
        };
        let Err(error) = response else {
            return if self.over().is_some() { Err(self.lost_error()) } else { Ok(()) };
        };
        let error = self.record_failure(error, began);
        if ttl >= self.ttl() {
            // A late response extends the lease, but the caller is told that a new TTL failed.
            self.state().validity.keep_ttl();
            unanswered.keep_waiting(slot, vec![Arc::clone(self)]);
        }
        Err(error)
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

    /// Limits the budget of a renewal that is sent now, so that there is time to retry it.
    pub(super) fn renewal_budget(&self, budget: Budget) -> Budget {
        let half = self.stop_at().since(self.now()) / 2;
        let chosen = self.renewals().timeout.unwrap_or(Duration::MAX);
        budget.at_most(chosen).at_most(half.max(MIN_RENEWAL_TIMEOUT))
    }

    /// Returns whether the store limits the writes of a key so much that renewals fall behind.
    pub(super) fn has_too_short_ttl(&self) -> bool {
        let shortest = self.bound.engine.shortest_renewable_ttl;
        !shortest.is_zero() && self.ttl().as_duration() < shortest
    }

    pub(super) fn describe_short_ttl(&self) -> String {
        let engine = &self.bound.engine;
        format!(
            "a TTL below {:?} is too short to renew, because the store allows only one write every \
             {:?} to a key",
            engine.shortest_renewable_ttl,
            engine.provider.info().write_interval()
        )
    }

    /// Reports the failure of the renewal that `began` at this time. A failure leaves the outcome
    /// unknown and does not lose the lock (guarantee G3), unless it reaches the caller's limit.
    pub(super) fn record_failure(&self, error: Error, began: Moment) -> Error {
        let is_timeout = is_timed_out(&error);
        let error = match is_timeout && self.has_too_short_ttl() {
            true => error.prefixed(format_args!("{}", self.describe_short_ttl())),
            false => error,
        };
        let cause = self.bound.explain(error, Operation::Renew);
        let now = self.now();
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
