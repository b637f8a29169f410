//! Releasing a lock, either to the backend or to this client's next waiter.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::hold::Hold;
use super::state::ReleaseOutcome;
use crate::backend::{Busy, HandOver, Mode, Release, Transfer, Verb};
use crate::clock::Moment;
use crate::engine::Engine;
use crate::engine::batch::{Outcome, Reply};
use crate::engine::wait_queue::{HandOverChain, Received, Successor};
use crate::error::{Effect, Error, Operation, Result};
use crate::fairness::Fairness;
use crate::limiter::{Demand, Priority, Slot};
use crate::observe::{EventKind, HoldOutcome, Response};

/// What was known about a lock when a request to release it was sent.
#[derive(Clone, Copy)]
pub(super) struct ReleaseRequest {
    /// The deadline had passed when the first such request was sent.
    is_late: bool,
    /// An earlier one may have taken effect without a response.
    follows_unconfirmed: bool,
}

impl Hold {
    /// Makes one try at releasing, as part of a batch if possible.
    pub(super) async fn try_release(self: &Arc<Self>, is_retry: bool) -> Result<ReleaseOutcome> {
        let engine = &*self.bound.engine;
        let key = self.bound.key();
        let may_batch =
            std::mem::take(&mut self.state().releasing.may_batch) && !engine.wait_queues.has(key);
        let reply = if may_batch && self.bound.has_company() {
            Box::pin(self.release_in_batch()).await
        } else {
            None
        };
        let (slot, since) = match reply {
            None => (None, None),
            Some(Reply { outcome: Outcome::Unconfirmed, since }) => (None, Some(since)),
            Some(Reply { outcome: Outcome::Failed(error), .. }) => (Some(Err(error)), None),
            // Nothing is left to send, so no slot is needed.
            Some(_) => (Some(Ok(Slot::unlimited(engine.request_timeout))), None),
        };
        let counts_as = (may_batch && slot.is_none()).then_some(key);
        let rest = pin!(async {
            // Many releases may be queued for a slot, so the lease keeps being renewed until then.
            let slot = match slot {
                Some(slot) => slot,
                None => {
                    let demand = Demand { is_retry, since, ..Demand::new(Priority::Release, key) };
                    engine.enter(demand).await
                }
            };
            self.complete_release(slot, is_retry).await
        });
        let outcome = engine.unbatched(counts_as, rest).await;
        if let (Err(error), false) = (&outcome, is_retry) {
            self.warn_of_unconfirmed_release(error);
        }
        outcome
    }

    /// The release is usually retried, but the process may exit first.
    #[cold]
    fn warn_of_unconfirmed_release(&self, error: &Error) {
        let state = self.state();
        let start = state.validity.start(self.bound.engine.margins);
        let left = start.after(state.validity.ttl().as_duration()).since(self.now());
        let has_outcome = state.releasing.outcome.is_some();
        drop(state);
        if !has_outcome && !left.is_zero() {
            tracing::warn!(%error, "the release was not confirmed, so the key may stay locked for about {left:.1?}");
        }
    }

    /// Sends the first release request as part of a batch, unless there is none to join.
    async fn release_in_batch(self: &Arc<Self>) -> Option<Reply> {
        let prepare = || {
            let hold = Arc::clone(self);
            Box::new(move || {
                // The reservation keeps a renewal from starting before the hold has ended. After
                // that none can start, so it need not be kept while the batch is in flight.
                let Some(_change) = hold.try_begin_change() else { return false };
                hold.end(HoldOutcome::GivenBack);
                hold.begin_release_request();
                true
            }) as _
        };
        let mut stray = false;
        let member = self.bound.release_in_batch(prepare, &mut stray)?;
        let reply = member.reply(Duration::MAX, Moment::NEVER).await;
        // If the batch may have freed the key, a later "not held" is excused.
        self.state().releasing.unconfirmed = stray;
        if let Outcome::Confirmed(_) = reply.outcome {
            self.state().releasing.outcome = Some(ReleaseOutcome::new(Release::Released, false));
            self.record_release(Release::Released, false);
        }
        Some(reply)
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
                let timeout = slot.budget.limit();
                let since = slot.since().filter(|_| !is_retry);
                drop(slot);
                let change = Box::pin(self.begin_change(timeout)).await;
                let demand = Demand { is_retry, is_release: true, ..self.renewal_demand(since) };
                slot = self.bound.engine.enter(demand).await.map_err(explain)?;
                change
            }
        };

        let (known, stray, chain) = {
            let state = self.state();
            (state.releasing.outcome, state.stray, state.chain())
        };
        let outcome = match known {
            Some(outcome) => outcome,
            None => {
                let outcome = self.send_release(stray, chain, &mut slot).await.map_err(explain)?;
                *self.state().releasing.outcome.get_or_insert(outcome)
            }
        };
        drop(slot);

        if stray || change.is_err() {
            Box::pin(self.bound.release_until_not_held(is_retry)).await.map_err(explain)?;
        }
        let lost = {
            let mut state = self.state();
            state.releasing.is_settled = true;
            !outcome.in_time && !std::mem::replace(&mut state.reported_lost, true)
        };
        self.bound.report(EventKind::Released { answer: outcome.response, lost });
        Ok(outcome)
    }

    /// Releases once, using a hand-over if one of this client's waiters is next.
    async fn send_release(
        &self,
        stray: bool,
        chain: HandOverChain,
        slot: &mut Slot<'_>,
    ) -> Result<ReleaseOutcome> {
        let break_is_due = chain.since != Moment::NEVER
            && self.now().since(chain.since) >= Transfer::LONGEST_UNBROKEN;
        // A hold with stray requests needs several releases, so it cannot be handed over.
        if !stray
            && self.bound.engine.wait_queues.has(self.bound.key())
            && !break_is_due
            && let Some((hand_over, successor)) = self.pick_successor(chain)
            && let Some(outcome) =
                Box::pin(self.hand_over_to(hand_over, successor, chain, slot)).await?
        {
            return Ok(outcome);
        }
        self.release_to_all(break_is_due, slot).await
    }

    /// Picks the local waiter to hand the key to.
    ///
    /// Returns `None` if there is no suitable waiter, the store does not support hand-over, the
    /// lock is shared, this client's turn is over, or foreign lockers are competing for the key.
    fn pick_successor(&self, chain: HandOverChain) -> Option<(&dyn HandOver, Successor)> {
        let Engine { foreign, wait_queues, .. } = &*self.bound.engine;
        let key = self.bound.key();
        let mode = self.bound.claim.mode();
        let ours = mode != Mode::Shared
            && !self.bound.engine.provider.info().hands_over_tickets_only()
            && chain.bypasses < Fairness::TURN
            && (foreign.is_empty() || !foreign.is_contested(key, self.now()));
        let hand_over = self.bound.lock.as_hand_over().filter(|_| ours)?;
        Some((hand_over, wait_queues.pick_successor(key, mode)?))
    }

    /// Hands the key to `successor`. Returns `None` if the store denies permission.
    async fn hand_over_to(
        &self,
        hand_over: &dyn HandOver,
        successor: Successor,
        chain: HandOverChain,
        slot: &mut Slot<'_>,
    ) -> Result<Option<ReleaseOutcome>> {
        let sent = self.now();
        let (transfer, excused) = match self
            .request_release(Verb::HandOver, slot, || hand_over.hand_over(successor.claim()))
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
                // The successor may have acquired the key by itself, after this owner lost it.
                let response = if grant.is_repeated { Release::NotHeld } else { Release::Released };
                return Ok(Some(ReleaseOutcome::new(response, excused)));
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
        slot: &mut Slot<'_>,
    ) -> Result<ReleaseOutcome> {
        let release = || (*self.bound.lock).release();
        let (response, excused) = self.request_release(Verb::Release, slot, release).await?;
        self.record_release(response, break_is_due);
        Ok(ReleaseOutcome::new(response, excused))
    }

    /// Tells this client's waiters about a release.
    fn record_release(&self, response: Release, break_is_due: bool) {
        let Engine { foreign, wait_queues, queues_aside, .. } = &*self.bound.engine;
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
        queues_aside.record_release(key, false);
    }

    /// Records that a release request is being sent. If the caller stops waiting, it stays
    /// unconfirmed.
    pub(super) fn begin_release_request(&self) -> ReleaseRequest {
        let now = self.now();
        let mut state = self.state();
        let is_late = now >= state.deadline();
        state.releasing.may_batch = false;
        ReleaseRequest {
            is_late: *state.releasing.late.get_or_insert(is_late),
            follows_unconfirmed: std::mem::replace(&mut state.releasing.unconfirmed, true),
        }
    }

    /// Records the result of such a request.
    pub(super) fn end_release_request<T>(&self, request: ReleaseRequest, result: &Result<T>) {
        if result.as_ref().err().is_none_or(|error| error.effect() == Effect::NotApplied) {
            self.state().releasing.unconfirmed = request.follows_unconfirmed;
        }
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
        slot: &mut Slot<'_>,
        mut release: impl FnMut() -> F,
    ) -> Result<(T, bool)> {
        let request = self.begin_release_request();
        let mut is_repeated = false;
        let send = |stray| {
            is_repeated |= stray;
            release()
        };
        let response = self.bound.request(verb, slot, send).await;
        self.end_release_request(request, &response);

        let may_be_copy = request.follows_unconfirmed
            || is_repeated
            || self.bound.engine.provider.info().may_resend();
        Ok((response?, may_be_copy && !request.is_late))
    }
}
