//! A single attempt: sending the request, handling the response, and undoing it if necessary.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::acquisition::{Acquisition, UndoState};
use super::schedule::Wait;
use crate::backend::{Attempt, BatchResponse, Busy, Lock, Mode, Verb, is_timed_out};
use crate::clock::Moment;
use crate::engine::Engine;
use crate::engine::batch::{Outcome, Reply};
use crate::engine::wait_queue::{Message, Received, Waiter};
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::fairness::Fairness;
use crate::holding::Hold;
use crate::limiter::{Demand, Priority, Slot, Ticket};

/// An acquisition switches to a fresh owner token after this long without a response.
const OWNER_ROTATION_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of waiting for a request slot.
enum Entered<'a> {
    /// The attempt may be sent.
    Admitted(Slot<'a>),
    /// The key was handed over in the meantime.
    Granted(Arc<Hold>),
}

impl Acquisition {
    /// Sends one request and returns the hold if the key is granted.
    ///
    /// Returns `None` if the key is held, or if the backend failed and a retry may help.
    ///
    /// # Errors
    ///
    /// Fails if the backend has been failing for too long, or returns a permanent error.
    pub(super) async fn attempt(&mut self) -> Result<Option<Arc<Hold>>> {
        let may_batch = self.attempts == 0 && self.held_up_since.is_none() && self.is_uncontended();
        if may_batch
            && self.bound.has_company()
            && let Some(result) = Box::pin(self.attempt_in_batch()).await
        {
            return result;
        }
        let engine = Arc::clone(&self.bound.engine);
        let key = self.bound.key().clone();
        let result =
            engine.unbatched(may_batch.then_some(&key), pin!(self.attempt_alone(&engine))).await;
        // An attempt that fails after the deadline has used up part of the grace period.
        let deadline = self.schedule.deadline;
        let has_overrun = self.observed.has_failed() && self.now() > deadline;
        self.held_up_since = has_overrun.then_some(deadline);
        self.stalled_for = Duration::ZERO;
        result
    }

    /// Returns whether the claim is exclusive and has never waited, as a batch requires.
    fn is_uncontended(&self) -> bool {
        self.waiter.is_none() && self.bound.claim.mode() == Mode::Exclusive
    }

    /// Makes the attempt as part of a batch. Returns `None` if it must be sent individually.
    async fn attempt_in_batch(&mut self) -> Option<Result<Option<Arc<Hold>>>> {
        let now = self.now();
        let limit = self.time_left(now);
        let ttl = self.bound.claim.ttl().as_duration();
        let deadline = now.after(limit);
        let member = self.bound.acquire_in_batch(&mut self.undo_state.stray)?;
        let Reply { outcome, since } = member.reply(ttl, deadline).await;
        let response = match outcome {
            Outcome::Confirmed(BatchResponse::Granted(grant)) => Ok(Attempt::Granted(grant)),
            Outcome::Confirmed(BatchResponse::Held(busy)) => Ok(Attempt::Held(busy)),
            Outcome::Failed(error) => Err(error),
            Outcome::Confirmed(BatchResponse::Released) | Outcome::Unconfirmed => {
                // Sending the batch did not start a second grace period.
                let is_bounded = matches!(self.settings.wait, Wait::AtMost(_));
                let latest = if is_bounded { self.schedule.deadline.max(now) } else { since };
                self.held_up_since = Some(since.min(latest));
                return None;
            }
        };
        let responded = self.now();
        self.attempts = 1;
        self.schedule.last_attempt = since;
        self.observed.cut_short = (responded >= deadline).then_some(limit);
        Some(self.conclude(response, since, responded))
    }

    async fn attempt_alone(&mut self, engine: &Engine) -> Result<Option<Arc<Hold>>> {
        let is_retry = self.observed.failing_since.is_some();
        let since = self.held_up_since;
        let demand = Demand { is_retry, since, ..Demand::new(Priority::Other, self.bound.key()) };
        let mut left = Duration::MAX;
        let entered = match engine.try_enter(demand) {
            Ok(slot) => Ok(Entered::Admitted(slot)),
            Err(ticket) => {
                // The wait for a slot and the request share one grace period.
                let began = self.now();
                let limit = self.time_left(self.now());
                let entered = Box::pin(self.wait_for_slot(engine, ticket, limit)).await;
                left = limit.saturating_sub(self.now().since(began));
                entered
            }
        };
        let mut slot = match entered {
            Ok(Entered::Admitted(slot)) => slot,
            Ok(Entered::Granted(hold)) => return Ok(Some(hold)),
            Err(error) if error.is_unavailable() => {
                return self.record_failure(error).map(|()| None);
            }
            Err(error) => return Err(error),
        };
        let sent = self.now();
        let ttl = self.bound.claim.ttl().as_duration();
        let whole = slot.budget.after_waiting(self.stalled_for).at_most(ttl);
        slot.budget = whole.at_most(left).at_most(self.time_left(sent));
        let limit = slot.budget.limit();
        self.update_queue_state(|state| {
            state.next_request = sent.after(limit);
            state.in_flight = true;
        });
        self.attempts = self.attempts.saturating_add(1);
        self.schedule.last_attempt = sent;
        self.undo_state.in_flight = true;
        let response = self.send(sent, &mut slot).await;
        self.undo_state.in_flight = false;
        // If the attempt was lost or denied, the owner may not be in the store's queue.
        let queues = self.listener.is_open() && self.settings.fairness != Fairness::Race;
        self.set_queued(queues && matches!(response, Ok(Attempt::Held(_))));
        let responded = self.now();
        self.update_queue_state(|state| state.end_request(responded));
        self.observed.cut_short =
            (limit < whole.limit() && responded >= sent.after(limit)).then_some(limit);
        self.conclude(response, sent, responded)
    }

    /// Turns the response to an attempt into the attempt's result.
    fn conclude(
        &mut self,
        response: Result<Attempt>,
        sent: Moment,
        responded: Moment,
    ) -> Result<Option<Arc<Hold>>> {
        // A store that is too slow to grant the key may still report an abandoned owner as its
        // holder, or that owner's undo as a rival. Neither shows that the outage is over.
        let outage = self.observed.failing_since.filter(|since| {
            responded.since(*since) >= OWNER_ROTATION_TIMEOUT
                && self.bound.engine.own.is_undoing(self.bound.key())
        });
        if response.is_ok() {
            self.bound.engine.latency.record(responded.since(sent));
        } else if self.settings.wait != Wait::No
            && response.as_ref().is_err_and(is_timed_out)
            && self.bound.lock.has_met_rival()
        {
            // A single attempt still fails as unavailable, because it has seen no holder.
            self.observed.record_rival(responded.since(sent));
        }
        let result = self.handle_response(response, sent, responded);
        self.observed.failing_since = outage.or(self.observed.failing_since);
        match result {
            Err(error) if error.is_unavailable() && !self.ends_watch(&error) => {
                self.record_failure(error).map(|()| None)
            }
            result => result,
        }
    }

    /// Waits for a request slot. A holder in this client may hand the key over in the meantime.
    async fn wait_for_slot<'a>(
        &mut self,
        engine: &Engine,
        ticket: Box<Ticket<'a>>,
        limit: Duration,
    ) -> Result<Entered<'a>> {
        let began = self.now();
        self.update_queue_state(|state| state.next_request = began.after(engine.request_timeout));
        let mut entering = pin!(ticket.wait());
        loop {
            let handed = async {
                match &self.waiter {
                    Some(waiter) => waiter.next_message().await,
                    None => std::future::pending().await,
                }
            };
            let message = tokio::select! {
                biased;
                slot = &mut entering => return slot.map(Entered::Admitted),
                message = handed => message,
                () = engine.clock.sleep_until(began.after(limit)) => {
                    self.observed.cut_short = Some(limit);
                    let message =
                        format!("too many requests were in flight to send within {limit:.1?}");
                    let error = Error::new(ErrorKind::Unavailable, message);
                    return Err(error.with_effect(Effect::NotApplied));
                }
            };
            match message {
                Message::Handed(received) => {
                    if let Ok(hold) = self.accept(received, self.now()) {
                        return Ok(Entered::Granted(hold));
                    }
                }
                Message::Missed => self.undo_state.stray = true,
                Message::Failed(error) => return Err(error),
                // This waiter checks its queue by itself when it is at the head.
                Message::Redirected => {}
            }
        }
    }

    /// Returns how long an attempt may take, so that a bounded wait ends soon after its deadline
    /// (guarantee W1). A batch and the request that follows it share one grace period.
    fn time_left(&self, now: Moment) -> Duration {
        match self.settings.wait {
            Wait::No | Wait::Forever => Duration::MAX,
            Wait::AtMost(_) => {
                let end = self.schedule.deadline.max(self.held_up_since.unwrap_or(now));
                end.after(self.bound.engine.latency.grace()).since(now)
            }
        }
    }

    /// Sends an attempt. If a subscription is open, this also registers as a waiter in the store.
    async fn send(&mut self, sent: Moment, slot: &mut Slot<'_>) -> Result<Attempt> {
        let Self { bound, settings, listener, undo_state, .. } = self;
        let lock = &*bound.lock;
        let fairness = settings.fairness;
        let mut listens = listener.is_open();
        loop {
            let send = |stray| {
                undo_state.stray |= stray;
                send_attempt(lock, fairness, listens)
            };
            match bound.request(Verb::TryAcquire, slot, send).await {
                Err(error) if listens && error.is_denied() => {
                    undo_state.stray |= error.effect() != Effect::NotApplied;
                }
                response => return response,
            }
            // This user may be allowed to acquire the key but not to wait in the store.
            let denied = bound.engine.clock.now();
            listener.record_denial(denied);
            slot.budget =
                slot.budget.at_most(slot.budget.limit().saturating_sub(denied.since(sent)));
            listens = false;
        }
    }

    /// Updates the acquisition from the response to an attempt.
    fn handle_response(
        &mut self,
        response: Result<Attempt>,
        sent: Moment,
        responded: Moment,
    ) -> Result<Option<Arc<Hold>>> {
        match response {
            Ok(Attempt::Granted(grant)) => {
                self.accept(Received::new(grant, sent), responded).map(Some)
            }
            Ok(Attempt::Held(busy)) => {
                if busy.contested {
                    self.bound.engine.foreign.record_seen(
                        self.bound.key(),
                        responded,
                        Busy::CONTESTED,
                    );
                }
                self.record_held(busy, responded);
                Ok(None)
            }
            Ok(Attempt::Undone) if self.settings.owner_is_minted => {
                self.rotate_owner()?;
                let message = "the attempt was undone or revoked before it was complete; try again";
                let error = Error::new(ErrorKind::Unavailable, message);
                Err(error.with_effect(Effect::NotApplied))
            }
            Ok(Attempt::Undone) => Err(Error::new(
                ErrorKind::Invalid,
                "this owner token was released before; every acquisition needs a fresh one",
            )),
            Err(error) => {
                self.undo_state.stray |= error.effect() != Effect::NotApplied;
                Err(error)
            }
        }
    }

    /// Turns a grant into a hold, unless it arrived too late.
    pub(super) fn accept(&mut self, received: Received, now: Moment) -> Result<Arc<Hold>> {
        let ttl = self.bound.claim.ttl();
        if now >= received.sent.after(self.bound.engine.margins.validity(ttl)) {
            self.undo_state.stray = true;
            let message = "the grant arrived after its lease had expired";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        let is_uncontended = self.attempts == 1 && self.is_uncontended();
        if let Some(waiter) = self.waiter.take() {
            // After the last hold of a turn the store picks the next client, so the next head must
            // queue there. The same applies when other clients may share the key, since one of
            // their permits may become free first.
            let mode = self.bound.claim.mode();
            let ours = mode == Mode::Exclusive && received.chain.bypasses < Fairness::TURN;
            if mode == Mode::Shared {
                waiter.invite_readers();
            }
            waiter.update_queue_state(|state| {
                state.ours = ours;
                state.held = true;
                state.failing_since = None;
                state.end_request(now);
            });
            // A concurrent hand-over may still take effect at any time.
            self.undo_state.stray |= waiter.leave();
        }
        self.undo_state.granted = true;
        let bound = self.bound.clone();
        let stray = self.undo_state.stray;
        Ok(Arc::new(Hold::new(bound, received, &self.holding, stray, is_uncontended)))
    }

    /// Records that another owner holds the key, and warns once if the wait may never end.
    fn record_held(&mut self, busy: Busy, now: Moment) {
        let endless = busy.foreign && busy.remaining.is_none();
        if endless && self.settings.wait == Wait::Forever && !self.observed.held {
            let key = self.bound.key();
            let provider = self.bound.engine.provider.info().name();
            tracing::warn!(%key, %provider, "waiting indefinitely for another library's lock that \
                never expires");
        }
        self.observed.record_holder(busy, now);
    }

    /// Records a backend failure, returning it if the backend has been failing for too long.
    fn record_failure(&mut self, failure: Error) -> Result<()> {
        let now = self.now();
        let Engine { unavailable_after, request_timeout, .. } = *self.bound.engine;
        // A password rotation is not an outage, and has a grace period of its own. The error alone
        // cannot tell the two apart, because a request may simply have timed out in the queue
        // behind others that were waiting for the new password.
        if now.since(self.observed.record_failure(failure.clone(), now)) >= unavailable_after
            && !self.bound.engine.was_login_pending_within(unavailable_after)
        {
            // An attempt that this waiter's deadline cut short says nothing about the others'.
            if let Some(waiter) = self.waiter.as_ref().filter(|_| self.observed.cut_short.is_none())
            {
                waiter.fail_queue(&failure, request_timeout);
            }
            return Err(failure);
        }
        // This owner's stray requests may be causing the failures.
        let since = self.owner_since.max(self.observed.failing_since.unwrap_or(now));
        if self.undo_state.stray
            && self.settings.owner_is_minted
            && (now.since(since) >= OWNER_ROTATION_TIMEOUT || self.will_wait_behind_another(now))
        {
            self.rotate_owner()?;
        }
        Ok(())
    }

    /// Returns whether this acquisition now leaves the attempts to the head of the local queue.
    fn will_wait_behind_another(&self, now: Moment) -> bool {
        let is_behind = match &self.waiter {
            Some(waiter) => !waiter.is_head(),
            None => self.bound.engine.wait_queues.has(self.bound.key()),
        };
        is_behind && now < self.schedule.deadline
    }

    /// Undoes the current owner and continues under a fresh owner token.
    ///
    /// This is needed in four cases:
    ///
    /// * The backend has undone one of this owner's attempts and will no longer grant it the key. A
    ///   quorum does this when responses from its nodes are lost.
    /// * This owner's stray requests may be the reason the backend is failing.
    /// * This owner may hold the key, but is about to wait behind a waiter that needs it.
    /// * This owner gives up its place in the store's queue, but goes on waiting.
    pub(super) fn rotate_owner(&mut self) -> Result<()> {
        let fresh = self.bound.claim.clone().with_new_owner((self.bound.engine.mint)()?);
        self.undo();
        self.bound.rebind(fresh);
        self.owner_since = self.now();
        (self.listener, self.undo_state) = Default::default();
        Ok(())
    }

    /// Undoes, in the background, whatever this owner may have left in the store.
    pub(super) fn undo(&mut self) {
        let handed = self.waiter.take().is_some_and(Waiter::leave);
        let UndoState { in_flight, stray, in_store, granted } = self.undo_state;
        let uncertain = in_flight || stray || handed;
        if !granted && (uncertain || in_store) {
            self.bound.undo(in_store, uncertain);
        }
    }
}

/// Requests the key once. If `listens` is true, also registers as a waiter in the store.
fn send_attempt(
    lock: &dyn Lock,
    fairness: Fairness,
    listens: bool,
) -> impl Future<Output = Result<Attempt>> {
    if listens {
        if fairness == Fairness::Race {
            if let Some(hints) = lock.as_hints() {
                return hints.try_acquire_or_listen();
            }
        } else if let Some(queue) = lock.as_queue() {
            return queue.try_acquire_or_enqueue();
        }
    }
    lock.try_acquire()
}
