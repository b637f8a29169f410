//! Releasing a lock, either to the backend or to this client's next waiter.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use super::hold::Hold;
use super::state::ReleaseOutcome;
use crate::backend::{Busy, HandOver, Mode, Release, Transfer, Verb};
use crate::clock::Moment;
use crate::engine::Engine;
use crate::engine::wait_queue::{HandOverChain, Received, Successor};
use crate::error::{Effect, Error, ErrorKind, Operation, Result};
use crate::fairness::Fairness;
use crate::limiter::{Demand, Priority, Slot};
use crate::observe::{EventKind, HoldOutcome, Response};

/// The error message for a release that found the key not held by this owner.
const NOT_HELD: &str = "the lease was lost before the release, so another owner may have held the \
                        lock in the meantime";

impl Hold {
    /// Waits for any in-flight request, then ends the hold. A renewal that landed later would alter
    /// the lease of the process that resumes the lock.
    pub(crate) async fn detach(&self) {
        let _change = self.begin_change(self.bound.engine.request_timeout).await;
        self.leave_to_expire(HoldOutcome::Detached);
    }

    /// Ends the hold and lets the lease run until it expires.
    pub(crate) fn leave_to_expire(&self, outcome: HoldOutcome) {
        self.end(outcome);
        self.bound.engine.wait_queues.record_release(self.bound.key(), false);
    }

    /// Releases once, failing with [`ErrorKind::Lost`] if the lock had already been lost (guarantee
    /// G4).
    pub(crate) async fn release(&self) -> Result<()> {
        // Many releases may be queued for a slot, so the lease keeps being renewed until then.
        let slot = self.enter(false).await;
        let outcome = self.complete_release(slot, false).await;
        let lost = |error: Error| Err(self.bound.explain(error, Operation::Release));
        // Report a known loss even if the backend is not responding now.
        if let Some(HoldOutcome::Lost(_)) = self.over() {
            return lost(self.lost_error());
        }
        match outcome? {
            ReleaseOutcome { in_time: true, .. } => Ok(()),
            ReleaseOutcome { in_time: false, .. } => lost(Error::new(ErrorKind::Lost, NOT_HELD)),
        }
    }

    /// Waits for the slot of a release request.
    async fn enter(&self, is_retry: bool) -> Result<Slot<'_>> {
        let demand = Demand { is_retry, ..Demand::new(Priority::Release, self.bound.key()) };
        self.bound.engine.enter(demand).await
    }

    /// Returns whether the backend has confirmed that no trace of this lock remains.
    pub(crate) fn is_release_complete(&self) -> bool {
        self.state().releasing.complete
    }

    /// Releases until no trace of the lock remains in the store, and returns the first response.
    ///
    /// The hold ends on the first call, even if the backend fails. `slot` is the slot for the first
    /// request.
    async fn complete_release<'a>(
        &'a self,
        slot: Result<Slot<'a>>,
        is_retry: bool,
    ) -> Result<ReleaseOutcome> {
        self.end(HoldOutcome::GivenBack);
        let explain = |error| self.bound.explain(error, Operation::Release);
        let mut slot = slot.map_err(explain)?;
        let change = match self.try_begin_change() {
            Some(change) => Ok(change),
            // A batch keeps running for its other locks and may hang, so a release must not occupy
            // a slot while waiting for it. Afterwards the release gets renewal priority, because
            // its lease is running out.
            None => {
                let (timeout, since) = (slot.timeout(), slot.since().filter(|_| !is_retry));
                drop(slot);
                let change = self.begin_change(timeout).await;
                let demand = Demand { is_retry, is_release: true, ..self.renewal_demand(since) };
                slot = self.bound.engine.enter(demand).await.map_err(explain)?;
                change
            }
        };
        let (known, stray) = {
            let state = self.state();
            (state.releasing.outcome, state.stray)
        };
        let outcome = match known {
            Some(outcome) => outcome,
            None => {
                let outcome = self.send_release(slot.timeout()).await;
                slot.record(&outcome);
                let outcome = outcome.map_err(explain)?;
                *self.state().releasing.outcome.get_or_insert(outcome)
            }
        };
        drop(slot);
        if stray || change.is_err() {
            self.bound.release_until_not_held(is_retry).await.map_err(explain)?;
        }
        let lost = {
            let mut state = self.state();
            state.releasing.complete = true;
            !outcome.in_time && !std::mem::replace(&mut state.reported_lost, true)
        };
        self.bound.report(EventKind::Released { answer: outcome.response, lost });
        Ok(outcome)
    }

    /// Releases once, using a hand-over if one of this client's waiters is next.
    async fn send_release(&self, timeout: Duration) -> Result<ReleaseOutcome> {
        let (stray, chain) = {
            let state = self.state();
            (state.stray, state.chain())
        };
        let now = self.now();
        let break_is_due = now.since(chain.since) >= Transfer::LONGEST_UNBROKEN;
        // A hold with stray requests needs several releases, so it cannot be handed over.
        if !stray
            && !break_is_due
            && let Some((hand_over, successor)) = self.pick_successor(chain, now)
            && let Some(outcome) = self.hand_over_to(hand_over, successor, chain, timeout).await?
        {
            return Ok(outcome);
        }
        self.release_to_all(break_is_due, timeout).await
    }

    /// Picks the local waiter to hand the key to.
    ///
    /// Returns `None` if there is no suitable waiter, the store does not support hand-over, the
    /// lock is shared, this client's turn is over, or foreign lockers are competing for the key.
    fn pick_successor(
        &self,
        chain: HandOverChain,
        now: Moment,
    ) -> Option<(&dyn HandOver, Successor)> {
        let Engine { foreign, wait_queues, .. } = &*self.bound.engine;
        let key = self.bound.key();
        let mode = self.bound.claim.mode();
        let ours = mode != Mode::Shared
            && chain.bypasses < Fairness::TURN
            && (foreign.is_empty() || !foreign.is_contested(key, now));
        let hand_over = self.bound.lock.as_hand_over().filter(|_| ours)?;
        Some((hand_over, wait_queues.pick_successor(key, mode)?))
    }

    /// Hands the key to `successor`. Returns `None` if the store denies permission.
    async fn hand_over_to(
        &self,
        hand_over: &dyn HandOver,
        successor: Successor,
        chain: HandOverChain,
        timeout: Duration,
    ) -> Result<Option<ReleaseOutcome>> {
        let sent = self.now();
        let (transfer, excused) = match self
            .request_release(Verb::HandOver, timeout, || hand_over.hand_over(successor.claim()))
            .await
        {
            Ok(response) => response,
            // A plain release may still be permitted.
            Err(error) if error.is_denied() => {
                successor.reject();
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let response = match transfer {
            Transfer::Granted { grant, others } => {
                let bypasses = if others { chain.bypasses + 1 } else { 0 };
                let since = chain.since.min(sent);
                let chain = HandOverChain { bypasses, since };
                successor.grant(Received { grant, sent, chain });
                return Ok(Some(ReleaseOutcome::new(Release::Released, excused)));
            }
            Transfer::Refused => Release::Released,
            Transfer::NotHeld => Release::NotHeld,
        };
        successor.reject();
        self.bound.engine.wait_queues.record_release(self.bound.key(), false);
        Ok(Some(ReleaseOutcome::new(response, excused)))
    }

    /// Releases the key for any client to take. If `break_is_due` is true, this client then briefly
    /// stays away from it.
    async fn release_to_all(
        &self,
        break_is_due: bool,
        timeout: Duration,
    ) -> Result<ReleaseOutcome> {
        let release = || (*self.bound.lock).release();
        let (response, excused) = self.request_release(Verb::Release, timeout, release).await?;
        let Engine { foreign, wait_queues, .. } = &*self.bound.engine;
        let key = self.bound.key();
        if response == Release::Contested {
            foreign.record_seen(key, self.now(), Busy::CONTESTED);
        } else if break_is_due && wait_queues.has(key) {
            foreign.record_seen(key, self.now(), Transfer::BREAK);
        }
        if !foreign.is_empty() {
            foreign.record_release(&self.bound.claim, self.now());
        }
        // The store grants nothing to its queue while foreign lockers compete, so the head has to
        // make its own attempt.
        wait_queues.record_release(key, response == Release::Released);
        Ok(ReleaseOutcome::new(response, excused))
    }

    /// Sends one release request. Returns the response, and whether a "not held" response is
    /// *excused*, meaning that it does not prove a loss.
    ///
    /// | may an earlier request or copy have freed the key? | deadline when the first request was sent | "not held" |
    /// |---|---|---|
    /// | yes | not reached | is excused |
    /// | yes | reached | proves a loss, because the lease had run out |
    /// | no | either | proves a loss |
    async fn request_release<T: Response, F: Future<Output = Result<T>>>(
        &self,
        verb: Verb,
        timeout: Duration,
        mut release: impl FnMut() -> F,
    ) -> Result<(T, bool)> {
        let (late, unconfirmed) = {
            let now = self.now();
            let mut state = self.state();
            let late = now >= state.validity.deadline();
            let late = *state.releasing.late.get_or_insert(late);
            // If this future is dropped, `unconfirmed` stays true.
            (late, std::mem::replace(&mut state.releasing.unconfirmed, true))
        };
        let mut repeated = false;
        let send = |stray| {
            repeated |= stray;
            release()
        };
        let response = self.bound.request(verb, timeout, send).await;
        let nothing_sent = |error: &Error| error.effect() == Effect::NotApplied;
        if response.as_ref().err().is_none_or(nothing_sent) {
            self.state().releasing.unconfirmed = unconfirmed;
        }
        let excused = unconfirmed || repeated || self.bound.engine.provider.info().may_resend();
        Ok((response?, excused && !late))
    }

    /// Releases on the acquisition's runtime, because a guard cannot await in `drop`.
    pub(crate) fn release_in_background(self: &Arc<Self>) {
        self.end(HoldOutcome::GivenBack);
        let hold = Arc::clone(self);
        // If that runtime shuts down first, the client's next request on another one takes over.
        self.bound.spawn_release(|pending_release| async move {
            let validity = hold.state().validity;
            let lasts = hold.now().after(validity.ttl().as_duration());
            let give_up = if validity.is_in_doubt() { Moment::NEVER } else { lasts };
            let hold = &*hold;
            let release = |is_retry| async move {
                hold.complete_release(hold.enter(is_retry).await, is_retry).await
            };
            if let Err(cause) = hold.bound.retry_until(give_up, pending_release, release).await {
                hold.bound.report(EventKind::ReleaseFailed { cause });
            }
        });
    }
}
