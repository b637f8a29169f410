//! Renewing several held locks in one request (guarantee T3).

use std::sync::Arc;

use super::in_flight::RenewalInFlight;
use super::interval::After;
use super::last::wait_for_detachment;
use super::lingering::Unanswered;
use super::{home, limits};
use crate::__private::within;
use crate::backend::{Claim, Grant};
use crate::engine::{Engine, batch};
use crate::error::{Error, Result};
use crate::holding::hold::Hold;
use crate::holding::lease_change::LeaseChange;
use crate::limiter::Demand;

/// What a batch leaves to do for one lock.
pub(super) enum FollowUp {
    /// Nothing is left to do but to schedule the next renewal.
    Next(After),
    /// The lock must be renewed individually.
    Unconfirmed,
    /// The store was unavailable for this request.
    Failed(Error),
    /// The request was not sent, because the store has stopped responding altogether.
    NotSent(Error),
}

/// Renews a batch of one client's locks, reporting each outcome as soon as it is known. Returns
/// early if all of the holds end first.
pub(super) async fn renew(holds: &[Arc<Hold>], report: impl FnMut(&Arc<Hold>, FollowUp)) {
    tokio::select! {
        biased;
        () = request(holds, report) => {}
        () = wait_for_ends(holds) => {}
    }
}

/// Ends each hold at its stop time, and returns once all have ended.
async fn wait_for_ends(holds: &[Arc<Hold>]) {
    let mut holds: Vec<_> = holds.iter().collect();
    holds.sort_by_cached_key(|hold| hold.stop_at());
    for hold in holds {
        hold.wait_for_end().await;
    }
}

/// Waits for a slot, sends the batch, and reports what is left to do for each lock.
async fn request(holds: &[Arc<Hold>], mut report: impl FnMut(&Arc<Hold>, FollowUp)) {
    let Some(urgent) = holds.iter().min_by_key(|hold| hold.stop_at()) else { return };
    let engine = &urgent.bound.engine;
    let began = urgent.now();
    if engine.provider.as_renew_batch().is_none() {
        return holds.iter().for_each(|hold| report(hold, FollowUp::Unconfirmed));
    }

    let is_retry = holds.iter().all(|hold| hold.state().renewal().at_risk().is_some());
    let ttl = holds.iter().map(|hold| hold.ttl()).min();
    let demand = Demand { is_batch: true, is_retry, ttl, ..limits::demand(urgent, None) };
    let mut slot = match engine.enter(demand).await {
        Ok(slot) => slot,
        Err(error) => {
            return holds.iter().for_each(|hold| report(hold, FollowUp::NotSent(error.clone())));
        }
    };

    // Reserve the leases only now, so that no release waits on a batch that is still queued.
    let mut members = Vec::new();
    let mut changes = Vec::new();
    for hold in holds {
        hold.stop_if_due();
        if !hold.state().renewal().has_room() || !hold.state().may_renew() {
            report(hold, FollowUp::Next(After::Failure));
        } else if let Some(change) = LeaseChange::try_begin(hold) {
            slot.budget = limits::budget(hold, slot.budget);
            members.push(Arc::clone(hold));
            changes.push(change);
        } else {
            report(hold, FollowUp::Unconfirmed);
        }
    }

    // Stop waiting if lingering renewals have extended every lease, or if one lock is detached.
    let members: Arc<[_]> = members.into();
    let bounds: Vec<_> = members.iter().map(|hold| &hold.bound).collect();
    let unanswered = Unanswered::new();
    let timeout = slot.budget.limit();
    let request = |_| {
        let request = within(timeout, send(Arc::clone(engine), Arc::clone(&members)));
        unanswered.run(urgent.now(), home::send(urgent, timeout, request))
    };
    let needless = async {
        for hold in &*members {
            hold.wait_for(|| hold.state().renewal().is_retry_needless(began).then_some(())).await;
        }
    };
    let responses = tokio::select! {
        biased;
        () = needless => Err(After::Renewal),
        () = wait_for_detachment(&members) => Err(After::Interruption),
        responses = engine.request_batch(&bounds, &mut slot, request) => Ok(responses),
    };

    if responses.as_ref().is_ok_and(Result::is_err) {
        unanswered.keep_waiting(slot, members.to_vec());
    }
    drop(changes);

    for (index, hold) in members.iter().enumerate() {
        let outcome = match responses.as_ref().map(|all| batch::Outcome::of(all, index)) {
            _ if hold.state().renewal().is_retry_needless(began) => FollowUp::Next(After::Renewal),
            Err(after) => FollowUp::Next(*after),
            Ok(batch::Outcome::Confirmed(_)) => FollowUp::Next(After::Renewal),
            Ok(batch::Outcome::Unconfirmed) => FollowUp::Unconfirmed,
            Ok(batch::Outcome::Failed(error)) => FollowUp::Failed(error),
        };
        report(hold, outcome);
    }
}

/// Sends one copy of a batch, and records its response for each lock.
async fn send(engine: Arc<Engine>, holds: Arc<[Arc<Hold>]>) -> Result<Vec<Option<Grant>>> {
    // A lock may have been released before the batch is sent again on a new connection.
    let is_current = holds.iter().all(|hold| hold.state().may_renew());
    let Some(batches) = engine.provider.as_renew_batch().filter(|_| is_current) else {
        return Ok(vec![None; holds.len()]);
    };

    let claims: Vec<Claim> =
        holds.iter().map(|hold| hold.bound.claim.clone().with_ttl(hold.ttl())).collect();
    let renewals: Vec<_> = holds
        .iter()
        .zip(&claims)
        .map(|(hold, claim)| RenewalInFlight::begin(hold, claim.ttl()))
        .collect();
    let response = batches.renew_batch(&claims).await;
    let mut response = response.and_then(|grants| batch::one_each(grants, claims.len()));

    for (index, renewal) in renewals.into_iter().enumerate() {
        match &mut response {
            Ok(grants) => {
                // A grant with another fencing token does not confirm this hold.
                grants[index].take_if(|grant| grant.fencing != holds[index].fencing);
                if grants[index].is_some() {
                    renewal.confirm(claims[index].ttl());
                }
            }
            Err(error) => renewal.fail(error),
        }
    }
    response
}
