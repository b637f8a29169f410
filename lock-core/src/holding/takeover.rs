//! Starting a hold from an existing lease, by its owner token or by a ticket (guarantee H1).
//!
//! A ticket is an owner that holds the key and never uses it. Redeeming it hands the key to another
//! owner, which the store does only while the ticket's owner holds it. A ticket can therefore work
//! twice only if its owner gets the key twice, so nothing but one hand-over may ever grant it.

use std::sync::Arc;

use super::hold::{Hold, Obtained};
use super::renewal::record_stray_renewal;
use super::state::HoldSettings;
use crate::backend::{Mode, Renewal, Verb};
use crate::engine::Bound;
use crate::engine::wait_queue::Received;
use crate::error::{Error, ErrorKind, Result};
use crate::limiter::{Demand, Priority};
use crate::value::Ticket;

/// Takes over a lock that is already held under the claim's owner token.
pub(crate) async fn resume(bound: Bound, settings: HoldSettings) -> Result<Hold> {
    let ttl = bound.claim.ttl();
    let engine = Arc::clone(&bound.engine);
    let mut slot = engine.enter(Demand::new(Priority::Other, bound.key())).await?;
    let sent = engine.clock.now();
    slot.budget = slot.budget.at_most(ttl.as_duration());

    // A renewal shows that the owner still holds the key, and gives the hold a deadline.
    let mut has_stray_copy = false;
    let send = |stray| {
        has_stray_copy |= stray;
        bound.lock.renew(ttl)
    };

    match bound.request(Verb::Renew, &mut slot, send).await? {
        Renewal::Renewed(grant) => {
            let received = Received::new(grant, sent);
            let hold = Hold::new(bound, received, &settings, Obtained::TakenOver);
            if has_stray_copy {
                record_stray_renewal(&hold, ttl);
            }
            if hold.now() >= hold.stop_at() {
                let message = "the response arrived after the resumed lease had expired";
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
            Ok(hold)
        }
        Renewal::Lost => Err(Error::new(ErrorKind::Lost, "this owner no longer holds the lock")),
    }
}

/// Returns the owner for a lock's ticket, without sending anything.
pub(crate) fn prepare_ticket(hold: &Hold) -> Result<Bound> {
    hold.bound.ticket_support()?;
    if hold.bound.claim.mode() != Mode::Exclusive {
        let message = "only an exclusive lock can be passed on, not a shared lock or a permit";
        return Err(Error::new(ErrorKind::Invalid, message));
    }

    let Bound { engine, runtime, claim, .. } = &hold.bound;
    let claim = claim.clone().with_ttl(hold.ttl()).with_new_owner((engine.mint)()?);
    Ok(Bound::new(Arc::clone(engine), runtime.clone(), claim))
}

/// Takes the key from a ticket's owner.
pub(crate) async fn redeem(ticket: &Ticket, bound: Bound, settings: HoldSettings) -> Result<Hold> {
    let claim = bound.claim.clone().with_new_owner(ticket.owner);
    let holder = Bound::new(Arc::clone(&bound.engine), bound.runtime.clone(), claim);
    let Some(received) = holder.transfer_to(&bound, Priority::Other).await? else {
        let message = "the ticket has been used or has expired, or is for another store";
        return Err(Error::new(ErrorKind::Lost, message));
    };
    Ok(Hold::new(bound, received, &settings, Obtained::TakenOver))
}
