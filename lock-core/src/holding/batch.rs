//! Renewing several held locks in one request (guarantee T3).

use std::sync::Arc;

use super::hold::Hold;
use super::overdue::Unanswered;
use super::validity::Sent;
use crate::backend::{Claim, Grant, LockProvider, Renewal};
use crate::engine::batch;
use crate::error::{Effect, Error, Result};
use crate::limiter::Demand;

/// The result of a batch for one lock.
pub(super) enum Outcome {
    Renewed,
    /// The lock must be renewed individually.
    Unconfirmed,
    /// The store was unavailable for this request.
    Failed(Error),
    /// The request was not sent, because the store has stopped responding altogether.
    NotSent(Error),
}

/// Renews a batch of one client's locks, reporting each outcome as soon as it is known. Returns
/// early if all of the holds end first.
pub(super) async fn renew(holds: &[Arc<Hold>], report: impl FnMut(&Arc<Hold>, Outcome)) {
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

async fn request(holds: &[Arc<Hold>], mut report: impl FnMut(&Arc<Hold>, Outcome)) {
    let Some(urgent) = holds.iter().min_by_key(|hold| hold.stop_at()) else { return };
    let (engine, began) = (&urgent.bound.engine, urgent.now());
    if engine.provider.as_renew_batch().is_none() {
        return holds.iter().for_each(|hold| report(hold, Outcome::Unconfirmed));
    }
    let is_retry = holds.iter().all(|hold| hold.state().at_risk().is_some());
    let demand = Demand { is_batch: true, is_retry, ..urgent.renewal_demand(None) };
    let mut slot = match engine.enter(demand).await {
        Ok(slot) => slot,
        Err(error) => {
            return holds.iter().for_each(|hold| report(hold, Outcome::NotSent(error.clone())));
        }
    };
    // Reserve the leases only now, so that no release waits on a batch that is still queued.
    let mut members = Vec::new();
    for hold in holds {
        hold.stop_if_due();
        match hold.try_begin_change().filter(|_| hold.over().is_none()) {
            Some(change) => members.push((hold, change)),
            None => report(hold, Outcome::Unconfirmed),
        }
    }
    let holds = || members.iter().map(|(hold, _)| *hold);
    let Some(limit) = holds().map(|hold| hold.renewal_timeout()).min() else { return };
    let bounds: Vec<_> = holds().map(|hold| &hold.bound).collect();
    let claims: Arc<[_]> =
        holds().map(|hold| hold.bound.claim.clone().with_ttl(hold.ttl())).collect();
    let (mut sent, unanswered) = (Vec::new(), Unanswered::new());
    let request = |_| {
        sent = holds().map(|hold| hold.record_sent(hold.ttl())).collect();
        unanswered.run(send(Arc::clone(&engine.provider), Arc::clone(&claims)))
    };
    let settled = async {
        for hold in holds() {
            hold.wait_until_settled(began).await;
        }
    };
    let responses = tokio::select! {
        biased;
        () = settled => None,
        responses = engine.request_batch(&bounds, limit, request) => Some(responses),
    };
    let Some(responses) = responses else {
        return members.into_iter().for_each(|(hold, _change)| report(hold, Outcome::Renewed));
    };
    slot.record(&responses);
    unanswered.keep_waiting(holds().zip(sent.iter().copied()), |hold, grants, index| {
        let grant = grants.get(index).copied().flatten();
        grant.filter(|grant| grant.fencing == hold.grant.fencing).map(Renewal::Renewed)
    });
    for (index, ((hold, _change), sent)) in members.into_iter().zip(sent).enumerate() {
        let outcome = apply(hold, sent, &responses, index);
        report(hold, if hold.is_settled_since(began) { Outcome::Renewed } else { outcome });
    }
}

async fn send(provider: Arc<dyn LockProvider>, claims: Arc<[Claim]>) -> Result<Vec<Option<Grant>>> {
    let Some(batches) = provider.as_renew_batch() else { return Ok(vec![None; claims.len()]) };
    batch::one_each(batches.renew_batch(&claims).await?, claims.len())
}

/// Applies the response to one lock. It is ignored if the hold has ended in the meantime.
fn apply(hold: &Hold, sent: Sent, responses: &Result<Vec<Option<Grant>>>, index: usize) -> Outcome {
    if responses.as_ref().is_err_and(|error| error.effect() == Effect::NotApplied) {
        let _ = hold.refute(sent);
    }
    match batch::Outcome::of(responses, index) {
        batch::Outcome::Confirmed(grant) if grant.fencing == hold.grant.fencing => {
            let _ = hold.confirm(sent);
            Outcome::Renewed
        }
        batch::Outcome::Confirmed(_) | batch::Outcome::Unconfirmed => Outcome::Unconfirmed,
        batch::Outcome::Failed(error) => Outcome::Failed(error),
    }
}
