//! Choosing the owner for a ticket, and starting a hold from a ticket (guarantee H1).
//!
//! A ticket is an owner that holds the key and never uses it. Redeeming it hands the key to another
//! owner, which the store does only while the ticket's owner holds it. A ticket can therefore work
//! twice only if its owner gets the key twice, so nothing but one hand-over may ever grant it.

use std::sync::Arc;

use super::hold::Hold;
use super::state::HoldSettings;
use crate::backend::Mode;
use crate::engine::Bound;
use crate::error::{Error, ErrorKind, Result};
use crate::limiter::Priority;
use crate::value::Ticket;

impl Hold {
    /// Returns the owner for this lock's ticket, without sending anything.
    pub(crate) fn prepare_ticket(&self) -> Result<Bound> {
        self.bound.ticket_support()?;
        if self.bound.claim.mode() != Mode::Exclusive {
            let message = "only an exclusive lock can be passed on, not a shared lock or a permit";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        let Bound { engine, runtime, claim, .. } = &self.bound;
        let claim = claim.clone().with_ttl(self.ttl()).with_new_owner((engine.mint)()?);
        Ok(Bound::new(Arc::clone(engine), runtime.clone(), claim))
    }

    /// Takes the key from a ticket's owner.
    pub(crate) async fn redeem(
        ticket: &Ticket,
        bound: Bound,
        settings: HoldSettings,
    ) -> Result<Self> {
        let claim = bound.claim.clone().with_new_owner(ticket.owner);
        let holder = Bound::new(Arc::clone(&bound.engine), bound.runtime.clone(), claim);
        let Some(received) = holder.transfer_to(&bound, Priority::Other).await? else {
            let message = "the ticket has been used or has expired, or is for another store";
            return Err(Error::new(ErrorKind::Lost, message));
        };
        let hold = Self::new(bound, received, &settings, false, false);
        hold.state().resumed = true;
        Ok(hold)
    }
}
