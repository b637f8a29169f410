//! Handing a key from one owner to a fresh one, which is how a ticket is made and redeemed.

use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::wait_queue::Received;
use super::{Bound, Undo};
use crate::backend::{HandOver, Transfer, Verb};
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::fairness::Fairness;
use crate::limiter::{Demand, Priority};
use crate::retry::{Backoff, RetryStrategy};

/// How a new owner is undone, if it may hold the key.
const UNDO: Undo = Undo { may_be_queued: false, is_reported: true };

impl Bound {
    /// Returns the store's hand-over, or explains that it has no tickets.
    pub(crate) fn ticket_support(&self) -> Result<&dyn HandOver> {
        self.lock.as_hand_over().ok_or_else(|| {
            let message = "this store has no tickets, because it cannot give a key to another owner \
                           in one step; use Redis, PostgreSQL, MySQL, SQLite, Kubernetes or a \
                           cloud store";
            Error::new(ErrorKind::Unsupported, message)
        })
    }

    /// Hands the key from this owner to `next`. Returns `None` if this owner does not hold it.
    ///
    /// A failed request is repeated for the same `next`, whose grant then survives a lost response.
    /// If the outcome stays unknown, or the future is dropped, `next` is undone.
    pub(crate) async fn transfer_to(
        &self,
        next: &Self,
        priority: Priority,
    ) -> Result<Option<Received>> {
        let hand_over = self.ticket_support()?;
        let engine = &*self.engine;
        let ttl = next.claim.ttl();
        let may_hold = &AtomicBool::new(false);
        let undo = DropGuard::new((), |()| {
            if may_hold.load(Ordering::Relaxed) {
                next.undo(UNDO);
            }
        });

        let request = |is_retry| async move {
            let demand = Demand { is_retry, ..Demand::new(priority, self.key()) };
            let mut slot = engine.enter(demand).await?;
            slot.budget = slot.budget.at_most(ttl.as_duration());

            let sent = engine.clock.now();
            let was_in_doubt = may_hold.swap(true, Ordering::Relaxed);
            let send = |_| hand_over.hand_over(&next.claim);
            let response = self.request(Verb::HandOver, &mut slot, send).await;
            if response.as_ref().is_err_and(|error| error.effect() == Effect::NotApplied) {
                may_hold.store(was_in_doubt, Ordering::Relaxed);
            }
            Ok((response?, sent))
        };
        let (transfer, sent) = next.retry_for_caller(request).await.map_err(|error| {
            let may_hold = may_hold.load(Ordering::Relaxed);
            error.with_effect(if may_hold { Effect::Unknown } else { Effect::NotApplied })
        })?;

        let is_late = engine.clock.now() >= sent.after(engine.margins.validity(ttl));
        let result = match transfer {
            Transfer::Granted { .. } if is_late => {
                let message = "the grant arrived after its lease had expired";
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
            Transfer::Granted { grant, others } => {
                let mut received = Received::new(grant, sent);
                // The new owner has not queued, so it gets no turn ahead of those who have.
                received.chain.bypasses = if others { Fairness::TURN } else { 0 };
                Ok(Some(received))
            }
            // A late copy of the request would find the same.
            Transfer::NotHeld => Ok(None),
            Transfer::Refused => {
                let message = "the store has freed the key instead of giving it to the new owner; \
                               check whether it is out of memory, and acquire the lock again";
                Err(Error::new(ErrorKind::Unavailable, message))
            }
        };

        DropGuard::dismiss(undo);
        result
    }

    /// Keeps this owner from ever getting the key again, after it has handed it to `next`. If that
    /// fails, or the future is dropped, `next` is undone.
    pub(crate) async fn leave_tombstone_for(&self, next: &Self) -> Result<()> {
        let undo = DropGuard::new((), |()| next.undo(UNDO));
        next.retry_for_caller(|is_retry| self.release_until_not_held(is_retry)).await?;
        DropGuard::dismiss(undo);
        Ok(())
    }

    /// Repeats a request while the store is unavailable, for the client's `unavailable_after` or
    /// this claim's TTL, whichever is shorter. `request` is told whether it is a retry.
    async fn retry_for_caller<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn(bool) -> F,
    ) -> Result<T> {
        let clock = &self.engine.clock;
        let patience = self.engine.unavailable_after.min(self.claim.ttl().as_duration());
        let give_up = clock.now().after(patience);
        let backoff = Backoff::exponential(Duration::from_millis(20), Duration::from_millis(500));
        let mut delays = self.engine.jitter.scope(|| backoff.delays());

        let mut is_retry = false;
        loop {
            match request(is_retry).await {
                Err(error) if error.is_unavailable() && clock.now() < give_up => {}
                result => return result,
            }
            clock.sleep(delays.next().unwrap_or_default()).await;
            is_retry = true;
        }
    }
}
