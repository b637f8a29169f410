//! One try at releasing a lock, either to the backend or to this client's next waiter.
//!
//! 1. Join a batch, or wait for a request slot. The lease is still renewed during that time.
//! 2. End the hold, and wait for a renewal that is in flight.
//! 3. Send a hand-over or a release, unless the batch or an earlier try has got a response.
//! 4. If another request of this owner may still arrive, release again to leave a tombstone.
//! 5. Mark the hold as settled, and report `Released`.
//!
//! A try may fail or be cancelled at any step. [`ending`](super::ending) then starts another.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::hold::Hold;
use super::lease_change::LeaseChange;
use super::renewal;
use super::settlement::{NotHeld, ReleaseOutcome, ReleaseRequest};
use crate::backend::{Busy, HandOver, Mode, Release, Transfer, Verb};
use crate::clock::Moment;
use crate::engine::Engine;
use crate::engine::batch::Outcome;
use crate::engine::wait_queue::{HandOverChain, Received, Successor, WakeHead};
use crate::error::{Error, Operation, Result};
use crate::fairness::Fairness;
use crate::limiter::{Demand, Priority, Slot};
use crate::observe::{EventKind, HoldOutcome, Response};

/// Makes one try at releasing a hold.
pub(super) struct Releaser<'a> {
    pub(super) hold: &'a Arc<Hold>,
    /// An earlier try in the background has failed.
    pub(super) is_retry: bool,
}

/// What has become of the first release request in a batch.
enum Batched {
    /// It has not joined one.
    No,
    /// The batch has released the lock, or has failed.
    Done(Result<()>),
    /// The batch has not confirmed it. The release has been waiting since this time.
    Skipped { since: Moment },
}

/// When this client may take the key again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retake {
    AtOnce,
    /// The key has been handed over for so long that other lock libraries must get a chance.
    AfterBreak,
}

impl<'a> Releaser<'a> {
    /// Releases the lock, and returns the first response that any try has got.
    pub(super) async fn run(self) -> Result<ReleaseOutcome> {
        let Self { hold, is_retry } = self;
        let engine = &*hold.bound.engine;
        let key = hold.bound.key();

        // A local waiter may want a hand-over, which a batch cannot make.
        let may_batch = hold.state().settlement.take_may_batch() && !engine.wait_queues.has(key);
        let batched = match may_batch && hold.bound.has_company() {
            true => Box::pin(self.release_in_batch()).await,
            false => Batched::No,
        };

        // While this release is sent alone, later operations gather for a batch behind it.
        let outstanding = (may_batch && !matches!(batched, Batched::Done(_))).then_some(key);
        let rest = pin!(self.settle(batched));
        engine.unbatched(outstanding, rest).await.map_err(|error| {
            let error = hold.bound.explain(error, Operation::Release);
            if !is_retry {
                self.warn_of_unconfirmed_release(&error);
            }
            error
        })
    }

    /// Sends the first release request as part of a batch, unless there is none to join.
    async fn release_in_batch(&self) -> Batched {
        let prepare = || {
            let hold = Arc::clone(self.hold);
            Box::new(move || {
                // The reservation keeps a renewal from starting before the hold has ended. After
                // that none can start, so it need not be kept while the batch is in flight.
                let Some(_change) = LeaseChange::try_begin(&hold) else { return false };
                hold.end(HoldOutcome::GivenBack);
                ReleaseRequest::begin(&hold);
                true
            }) as _
        };

        let mut stray = false;
        let Some(member) = self.hold.bound.release_in_batch(prepare, &mut stray) else {
            return Batched::No;
        };
        let reply = member.reply(Duration::MAX, Moment::NEVER).await;

        self.hold.state().settlement.record_batch(stray);
        match reply.outcome {
            Outcome::Confirmed(_) => {
                let outcome = ReleaseOutcome { response: Release::Released, proves_loss: false };
                self.hold.state().settlement.record_outcome(outcome);
                self.notify_waiters(Release::Released, Retake::AtOnce);
                Batched::Done(Ok(()))
            }
            Outcome::Failed(error) => Batched::Done(Err(error)),
            Outcome::Unconfirmed => Batched::Skipped { since: reply.since },
        }
    }

    /// Waits for a request slot, unless the batch has left nothing to send.
    async fn enter(&self, batched: Batched) -> Result<Slot<'a>> {
        let Self { hold, is_retry } = *self;
        let engine = &*hold.bound.engine;
        let since = match batched {
            Batched::No => None,
            Batched::Done(result) => {
                return result.map(|()| Slot::unlimited(engine.request_timeout));
            }
            Batched::Skipped { since } => Some(since),
        };
        let demand = Demand { is_retry, since, ..hold.bound.demand(Priority::Release) };
        engine.enter(demand).await
    }

    /// Sends whatever is still needed, until no request of this owner can hold or take the key.
    async fn settle(&self, batched: Batched) -> Result<ReleaseOutcome> {
        let Self { hold, is_retry } = *self;

        // The hold ends even if the batch has failed, or there is no slot.
        let slot = self.enter(batched).await;
        hold.end(HoldOutcome::GivenBack);
        let mut slot = slot?;

        let mut change = LeaseChange::try_begin(hold);
        if change.is_none() {
            // A batch of renewals keeps running for its other locks and may hang, so a release must
            // not occupy a slot while waiting for it.
            let timeout = slot.budget.limit();
            let since = slot.since().filter(|_| !is_retry);
            drop(slot);
            change = Box::pin(LeaseChange::begin(hold, timeout)).await.ok();

            // The lease is now running out, so the release gets the priority of a renewal.
            let demand = Demand { is_retry, is_release: true, ..renewal::demand(hold, since) };
            slot = hold.bound.engine.enter(demand).await?;
        }

        let (earlier_outcome, stray, chain) = {
            let state = hold.state();
            (state.settlement.outcome(), state.stray, state.chain())
        };
        let outcome = match earlier_outcome {
            Some(outcome) => outcome,
            None => {
                let mut outcome = self.send_release(stray, chain, &mut slot).await?;
                let settlement = &mut hold.state().settlement;
                // A stray attempt may have acquired the key again after the lease expired.
                outcome.proves_loss |= stray && settlement.began_late();
                settlement.record_outcome(outcome)
            }
        };
        drop(slot);

        // A stray attempt may still arrive, and so may a renewal that did not finish in time.
        if stray || change.is_none() {
            Box::pin(hold.bound.release_until_not_held(is_retry)).await?;
        }

        let is_new_loss = {
            let mut state = hold.state();
            state.settlement.mark_settled();
            outcome.proves_loss && !std::mem::replace(&mut state.reported_lost, true)
        };
        hold.bound.report(EventKind::Released { answer: outcome.response, lost: is_new_loss });
        Ok(outcome)
    }

    /// Releases once, using a hand-over if one of this client's waiters is next.
    async fn send_release(
        &self,
        stray: bool,
        chain: HandOverChain,
        slot: &mut Slot<'_>,
    ) -> Result<ReleaseOutcome> {
        let bound = &self.hold.bound;
        let is_long_ago = |since| self.hold.now().since(since) >= Transfer::LONGEST_UNBROKEN;
        let is_long = chain.since != Moment::NEVER && is_long_ago(chain.since);
        // Each permit of a semaphore has its own chain. One break serves for all of them, but
        // other clients' waiters need every chain to end.
        let break_is_due =
            is_long && bound.engine.wait_queues.last_break(bound.key()).is_none_or(is_long_ago);
        let chain_ends = break_is_due || is_long && chain.bypasses > 0;

        // A hold with stray requests needs several releases, so it cannot be handed over.
        if !stray
            && bound.engine.wait_queues.has(bound.key())
            && !chain_ends
            && let Some((hand_over, successor)) = self.pick_successor(chain)
            && let Some(outcome) =
                Box::pin(self.hand_over_to(hand_over, successor, chain, slot)).await?
        {
            return Ok(outcome);
        }

        let release = || (*bound.lock).release();
        let (response, if_not_held) = self.request(Verb::Release, slot, release).await?;
        let retake = if break_is_due { Retake::AfterBreak } else { Retake::AtOnce };
        self.notify_waiters(response, retake);
        Ok(ReleaseOutcome::new(response, if_not_held))
    }

    /// Picks the local waiter to hand the key to.
    ///
    /// Returns `None` if there is no suitable waiter, the store does not support hand-over, the
    /// lock is shared, this client's turn is over, or foreign lockers are competing for the key.
    fn pick_successor(&self, chain: HandOverChain) -> Option<(&'a dyn HandOver, Successor)> {
        let Engine { foreign, wait_queues, .. } = &*self.hold.bound.engine;
        let key = self.hold.bound.key();
        let mode = self.hold.bound.claim.mode();

        let info = self.hold.bound.engine.provider.info();
        let may_stay_here = (mode == Mode::Exclusive
            || mode != Mode::Shared && !info.has_shared_writes)
            && !info.hands_over_tickets_only()
            && chain.bypasses < Fairness::TURN
            && (foreign.is_empty() || !foreign.is_contested(key, self.hold.now()));
        let hand_over = self.hold.bound.lock.as_hand_over().filter(|_| may_stay_here)?;
        Some((hand_over, wait_queues.pick_successor(key, mode, chain.cutoff)?))
    }

    /// Hands the key to `successor`. Returns `None` if the store denies permission.
    async fn hand_over_to(
        &self,
        hand_over: &dyn HandOver,
        successor: Successor,
        chain: HandOverChain,
        slot: &mut Slot<'_>,
    ) -> Result<Option<ReleaseOutcome>> {
        let sent = self.hold.now();
        let send = || hand_over.hand_over(successor.claim());
        let (transfer, if_not_held) = match self.request(Verb::HandOver, slot, send).await {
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
                let since = chain.since.min(sent);
                let chain = match others {
                    true => self.continue_turn(HandOverChain { since, ..chain }, sent),
                    false => HandOverChain { bypasses: 0, since, cutoff: Moment::NEVER },
                };
                successor.grant(Received { chain, ..Received::new(grant, sent) });
                // The successor may have acquired the key by itself, after this owner lost it.
                let response = if grant.is_repeated { Release::NotHeld } else { Release::Released };
                return Ok(Some(ReleaseOutcome::new(response, if_not_held)));
            }
            Transfer::Refused => Release::Released,
            Transfer::NotHeld => Release::NotHeld,
        };

        successor.reject();
        self.hold.bound.engine.wait_queues.record_release(self.hold.bound.key(), WakeHead::Always);
        Ok(Some(ReleaseOutcome::new(response, if_not_held)))
    }

    /// Counts a hand-over, begun at `sent`, that has bypassed other clients.
    ///
    /// A hand-over saves about one request, which matters only for short work. Once the work has
    /// outlasted a request, the turn therefore serves only those who were waiting when it began.
    /// A task that comes back for more queues behind the other clients.
    fn continue_turn(&self, chain: HandOverChain, sent: Moment) -> HandOverChain {
        let Hold { bound, since: requested, .. } = &**self.hold;
        let request = self.hold.now().since(sent);
        // To stay small, a hold that had no wait does not record when its grant arrived.
        let began = self.hold.state().waited_until().unwrap_or(requested.after(request));
        let work = sent.since(began);
        let cutoff = if work > request { chain.cutoff.min(*requested) } else { chain.cutoff };

        // The successor must know that it is the last, so that the next head joins the store's
        // queue without waiting for the release.
        let is_last = cutoff != Moment::NEVER
            && !bound.engine.wait_queues.has_successor(bound.key(), bound.claim.mode(), cutoff);
        let bypasses = if is_last { Fairness::TURN } else { chain.bypasses + 1 };
        HandOverChain { bypasses, cutoff, ..chain }
    }

    /// Tells this client's waiters about a release.
    fn notify_waiters(&self, response: Release, retake: Retake) {
        let Engine { foreign, jitter, wait_queues, queues_aside, .. } = &*self.hold.bound.engine;
        let key = self.hold.bound.key();
        if response == Release::Contested {
            foreign.record_seen(key, self.hold.now(), Busy::CONTESTED);
        } else if retake == Retake::AfterBreak && wait_queues.record_break(key, self.hold.now()) {
            foreign.record_seen(key, self.hold.now(), Transfer::BREAK);
        }
        if !foreign.is_empty() {
            foreign.record_release(&self.hold.bound.claim, self.hold.now(), jitter);
        }

        // The store grants nothing to its queue while foreign lockers compete, so the head has to
        // make its own attempt.
        let wake = match response {
            Release::Released => WakeHead::UnlessQueuedInStore,
            _ => WakeHead::Always,
        };
        wait_queues.record_release(key, wake);
        queues_aside.record_release(key, WakeHead::Always);
    }

    /// Sends one request that gives up the key. Returns its response, and how to read "not held".
    async fn request<T: Response, F: Future<Output = Result<T>>>(
        &self,
        verb: Verb,
        slot: &mut Slot<'_>,
        mut release: impl FnMut() -> F,
    ) -> Result<(T, NotHeld)> {
        let request = ReleaseRequest::begin(self.hold);
        let mut is_repeated = false;
        let send = |stray| {
            is_repeated |= stray;
            release()
        };
        let response = self.hold.bound.request(verb, slot, send).await;
        request.end(self.hold, &response);

        let may_be_resent = is_repeated || self.hold.bound.engine.provider.info().may_resend();
        Ok((response?, request.if_not_held(may_be_resent)))
    }

    /// The release is usually retried, but the process may exit first.
    #[cold]
    fn warn_of_unconfirmed_release(&self, error: &Error) {
        let state = self.hold.state();
        let start = state.validity.start(self.hold.bound.engine.margins);
        let left = start.after(state.validity.ttl().as_duration()).since(self.hold.now());
        let has_outcome = state.settlement.outcome().is_some();
        drop(state);

        if !has_outcome && !left.is_zero() {
            tracing::warn!(%error, "the release was not confirmed, so the key may stay locked for \
                about {left:.1?}");
        }
    }
}
