//! One request that renews several held locks (law T3).

use std::sync::Arc;

use super::hold::Hold;
use super::validity::Sent;
use crate::backend::Grant;
use crate::error::{Effect, Error};
use crate::gate::Urgency;

/// What a batch has done for one lock.
#[derive(Clone)]
pub(super) enum Outcome {
    /// The lock is renewed, or it is over.
    Done,
    /// The lock needs a request of its own.
    Unconfirmed,
    /// The store was unavailable.
    Failed(Error),
}

/// Renews locks of one client, and returns the outcomes in their order.
pub(super) async fn renew(holds: &[Arc<Hold>]) -> Vec<Outcome> {
    tokio::select! {
        biased;
        outcomes = request(holds) => {
            outcomes.unwrap_or_else(|| vec![Outcome::Unconfirmed; holds.len()])
        }
        () = wait_for_ends(holds) => vec![Outcome::Done; holds.len()],
    }
}

/// Ends each hold at its time to stop, and returns when all are over.
async fn wait_for_ends(holds: &[Arc<Hold>]) {
    let mut holds: Vec<_> = holds.iter().collect();
    holds.sort_by_cached_key(|hold| hold.stop_at());
    for hold in holds {
        hold.wait_for_end().await;
    }
}

/// Sends the batch. Returns `None` if there is nothing to send.
async fn request(holds: &[Arc<Hold>]) -> Option<Vec<Outcome>> {
    let engine = &holds.first()?.bound.engine;
    let batches = engine.provider.as_renew_batch()?;
    let urgency = Urgency::Renewal(holds.iter().map(|hold| hold.stop_at()).min()?);
    let _pass = match engine.enter(urgency).await {
        Ok(pass) => pass,
        Err(error) => return Some(vec![Outcome::Failed(error); holds.len()]),
    };
    // The leases are reserved only now. A release waits for its lease while it has a place at the
    // gate, so the two would wait for each other.
    let changes: Vec<_> = holds.iter().map(|hold| hold.try_begin_renewal()).collect();
    let places: Vec<_> = (0..holds.len()).filter(|place| changes[*place].is_some()).collect();
    let members = || places.iter().map(|place| &holds[*place]);

    let limit = members().map(|hold| hold.renewal_limit()).min()?;
    let bounds: Vec<_> = members().map(|hold| &hold.bound).collect();
    let claims: Vec<_> =
        members().map(|hold| hold.bound.claim.clone().with_ttl(hold.ttl())).collect();
    let mut sent = Vec::new();
    let send = |_| {
        sent = members().zip(&claims).map(|(hold, claim)| hold.record_sent(claim.ttl())).collect();
        batches.renew_batch(&claims)
    };
    let answers = engine.request_batch(&bounds, limit, send).await;

    let mut outcomes = vec![Outcome::Unconfirmed; holds.len()];
    for (number, (place, sent)) in places.into_iter().zip(sent).enumerate() {
        outcomes[place] = apply(&holds[place], sent, answers.as_ref().map(|all| all[number]));
    }
    Some(outcomes)
}

/// Applies the answer to one lock. A lock that has ended meanwhile ignores it.
fn apply(hold: &Hold, sent: Sent, answer: Result<Option<Grant>, &Error>) -> Outcome {
    match answer {
        Ok(Some(grant)) if grant.fencing == hold.grant.fencing => {
            let _ = hold.confirm(sent);
            Outcome::Done
        }
        Ok(_) => Outcome::Unconfirmed,
        Err(error) => {
            if error.effect() == Effect::NotApplied {
                let _ = hold.refute(sent);
            }
            if error.is_unavailable() {
                Outcome::Failed(error.clone())
            } else {
                Outcome::Unconfirmed
            }
        }
    }
}
