//! Renewing one held lock in a request of its own.

use std::sync::Arc;

use super::in_flight::RenewalInFlight;
use super::limits::{self, MIN_RENEWAL_TIMEOUT};
use super::lingering::Unanswered;
use super::{failure, home};
use crate::backend::Verb;
use crate::clock::Moment;
use crate::error::{Effect, Result};
use crate::holding::hold::Hold;
use crate::holding::lease_change::LeaseChange;
use crate::value::Ttl;

/// Renews once for a caller, with either a new TTL or the current one.
pub(crate) async fn renew_for_caller(hold: &Arc<Hold>, ttl: Option<Ttl>) -> Result<()> {
    renew(hold, ttl, Some(hold.now())).await
}

/// Renews once with the current TTL, while no caller is waiting.
pub(super) fn renew_in_background(hold: &Arc<Hold>) -> impl Future<Output = Result<()>> {
    renew(hold, None, None)
}

/// Renews once. If a caller has been waiting `since` some time, any wait for an unresponsive
/// store counts towards the timeout.
///
/// A release ends the hold first, so no renewal begins after it (guarantee G4, bug B-W5).
async fn renew(hold: &Arc<Hold>, ttl: Option<Ttl>, since: Option<Moment>) -> Result<()> {
    let engine = &hold.bound.engine;
    let old_deadline = hold.deadline();
    let _change = wait_for_turn(hold).await?;
    hold.stop_if_due();

    let began = hold.now();
    // A renewal that has succeeded in the meantime shows that the store is responding.
    let since = if hold.deadline() > old_deadline { since.map(|_| began) } else { since };
    let mut slot = tokio::select! {
        biased;
        slot = engine.enter(limits::demand(hold, since)), if hold.over().is_none() => {
            slot.map_err(|error| failure::record(hold, error, began))?
        }
        _ = hold.wait_for_end() => return Err(hold.lost_error()),
    };
    if !hold.state().may_renew() {
        return Err(hold.lost_error());
    }

    let waited = began.since(since.unwrap_or(began));
    slot.budget = limits::budget(hold, slot.budget.after_waiting(waited));
    let ttl = ttl.unwrap_or_else(|| hold.ttl());
    if ttl < hold.ttl() && hold.state().auto_renewing {
        // The lease may now end sooner, and background renewals wait for this request.
        slot.budget = slot.budget.at_most((ttl.as_duration() / 3).max(MIN_RENEWAL_TIMEOUT));
    }

    // The request records its own response. Stop waiting for it if the hold ends, or if this is a
    // background retry and the lingering renewal succeeds first.
    let unanswered = Unanswered::new();
    let timeout = slot.budget.limit();
    let send = |_| {
        let request = RenewalInFlight::alone(Arc::clone(hold), ttl);
        unanswered.run(hold.now(), home::send(hold, timeout, request))
    };
    let is_needless = || {
        let state = hold.state();
        state.over.is_some() || since.is_none() && state.renewal().is_retry_needless(began)
    };
    let response = tokio::select! {
        biased;
        () = hold.wait_for(|| is_needless().then_some(())) => Ok(()),
        response = hold.bound.request(Verb::Renew, &mut slot, send) => response.map(drop),
    };
    let Err(error) = response else {
        return if hold.over().is_some() { Err(hold.lost_error()) } else { Ok(()) };
    };

    let error = failure::record(hold, error, began);
    if ttl >= hold.ttl() {
        // A late response extends the lease, but the caller is told that a new TTL failed.
        hold.state().validity.keep_ttl();
        unanswered.keep_waiting(slot, vec![Arc::clone(hold)]);
    }
    Err(error)
}

/// Waits until the lease may be changed, and there is room beside the lingering renewals.
async fn wait_for_turn(hold: &Hold) -> Result<LeaseChange<'_>> {
    let try_begin = || {
        let has_room = hold.state().renewal().has_room();
        if has_room { LeaseChange::try_begin(hold) } else { None }
    };

    let engine = &hold.bound.engine;
    let turn = async { Ok(hold.wait_for(try_begin).await) };
    let change = engine.limited(engine.request_timeout, turn).await;
    change.map_err(|error| error.with_effect(Effect::NotApplied))
}
