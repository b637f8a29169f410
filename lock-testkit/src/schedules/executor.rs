//! Executes a schedule against a store and checks the responses against the model.

mod checks;

use std::collections::HashMap;
use std::time::Duration;

use lock_core::backend::{Claim, Effect, Mode, Subscription, Ttl};
use lock_core::clock::Moment;
use lock_core::{Capability, FencingToken, LockKey, Metadata, OwnerFingerprint, OwnerToken};

use super::OWNERS;
use super::step::{Generator, Op, Step, Who};
use super::timing::Timing;
use super::transcript::{Entry, Transcript};
use crate::base::concurrent::poll_and_drop;
use crate::schedules::model::{
    Claimed, Model, Owner, Request, Response, StoreProperties, response,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

type Outcome<T = ()> = Result<T, String>;

/// The current owner in a numbered slot, with a lock and an optional subscription for each key.
struct Slot {
    owner: Owner,
    mode: Mode,
    locks: Vec<Handle>,
    subscriptions: Vec<Option<Subscription>>,
}

/// The owners in a schedule and the known state of its keys.
pub(super) struct Executor<'a> {
    subject: &'a Subject,
    generator: &'a Generator,
    /// The schedule's name, which is included in its keys.
    name: String,
    slots: Vec<Slot>,
    /// Every owner so far, by fingerprint.
    owners: HashMap<OwnerFingerprint, Owner>,
    model: Model,
    /// Whether to inspect the key after each request, which exposes effects on other owners.
    inspects: bool,
    pub(super) transcript: Transcript,
    /// When the current step began.
    began: Moment,
    /// Indexed by key number.
    timings: Vec<Timing>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(
        subject: &'a Subject,
        generator: &'a Generator,
        name: String,
        inspects: bool,
    ) -> Self {
        let properties = StoreProperties {
            fenced: subject.has(Capability::Fencing),
            raises: subject.has(Capability::FencingFloor),
            late: subject.lateness(),
            error: subject.max_remaining(Duration::ZERO),
        };
        let mut executor = Self {
            subject,
            generator,
            name,
            slots: Vec::new(),
            owners: HashMap::new(),
            model: Model::new(generator.keys, properties),
            inspects: inspects && subject.has(Capability::Inspect),
            transcript: Transcript::default(),
            began: subject.clock().now(),
            timings: vec![Timing::default(); generator.keys],
        };

        for _ in 0..OWNERS {
            let slot = executor.fresh(Mode::Exclusive);
            executor.slots.push(slot);
        }
        executor
    }

    /// Returns a key by number. Key 2 has the same name as key 0, but belongs to the neighbour.
    fn key(&self, number: usize) -> LockKey {
        let is_neighbour = number == 2;
        self.subject.key(&format!("{}/{}", self.name, if is_neighbour { 0 } else { number }))
    }

    /// Creates an owner, which uses the same owner token for every key.
    fn fresh(&mut self, mode: Mode) -> Slot {
        let token = OwnerToken::mint().unwrap();
        let owner = self.owners.len() as Owner;
        self.owners.insert(token.fingerprint(), owner);

        let ttl = Ttl::new(self.ttl(self.generator.ttl())).unwrap();
        let lock = |number| {
            let claim = Claim::new(self.key(number), token, ttl).with_mode(mode);
            let claim = match self.subject.has(Capability::Metadata) {
                true => claim.with_metadata(metadata_for(owner)),
                false => claim,
            };
            match self.subject.neighbour_if_given().filter(|_| number == 2) {
                Some(neighbour) => self.subject.bind_at(neighbour, claim),
                None => self.subject.bind(claim),
            }
        };

        let locks = (0..self.generator.keys).map(lock).collect();
        let subscriptions = (0..self.generator.keys).map(|_| None).collect();
        Slot { owner, mode, locks, subscriptions }
    }

    fn ttl(&self, ttl: Duration) -> Duration {
        let [shortest, longest] = self.subject.ttls();
        ttl.clamp(shortest, longest)
    }

    pub(super) async fn step(&mut self, step: Step) -> Outcome {
        self.began = self.subject.clock().now();
        self.transcript.add(Entry::Step(step));
        match step {
            Step::Send(who, key, op) => {
                let Some(number) = self.number(who, key) else { return Ok(()) };
                let Some(op) = self.make_deterministic(number, key, op) else {
                    return Ok(());
                };
                self.subscribe_for(number, key, op).await?;
                self.send_and_check(number, key, op).await?;
                if self.inspects { self.inspect(key).await } else { Ok(()) }
            }
            Step::Drop(who, key, op, polls) => {
                let Some(number) = self.number(who, key) else { return Ok(()) };
                if let Some(op) = self.make_deterministic(number, key, op) {
                    self.cancel_and_undo(number, key, op, polls).await?;
                }

                let mode = self.slots[number].mode;
                self.replace(number, mode).await
            }
            Step::Replace(number, mode) => self.replace(number, mode).await,
            Step::RenewAll(key) => self.renew_all(key).await,
            Step::Inspect(key) => self.inspect(key).await,
            Step::Pass(millis) => {
                for key in 0..self.generator.keys {
                    self.prevent_lapse(key).await?;
                }
                let time = self.model.skip_uncertain_expiries(Duration::from_millis(millis));
                self.pass(time).await;
                Ok(())
            }
            Step::Expire(key) => {
                self.prevent_lapse(key).await?;
                // A store may keep a separate lease for each of several holders.
                if key < 2 && self.model.is_exclusive(key) {
                    self.subject.expire(&self.key(key), Duration::ZERO).await;
                    self.model.expire(key);
                    self.track_unconfirmed_grant(key);
                }
                Ok(())
            }
            Step::Cut => self.cut().await,
            Step::LoseData => {
                if let Some(lose_data) = self.subject.lose_data_if_given() {
                    lose_data.call(()).await;
                }
                self.end_subscriptions();
                self.model.lose_data();
                Ok(())
            }
        }
    }

    /// Confirms any grants by the queue. If one lapsed, the provider's other waiters could lose
    /// their subscriptions and their places, which the model cannot predict.
    async fn prevent_lapse(&mut self, key: usize) -> Outcome {
        if self.model.is_unconfirmed(key) { self.renew_all(key).await } else { Ok(()) }
    }

    /// Renews a key for every owner, which confirms any grants by the queue.
    async fn renew_all(&mut self, key: usize) -> Outcome {
        for number in 0..OWNERS {
            self.renew(number, key).await?;
        }
        Ok(())
    }

    async fn renew(&mut self, number: usize, key: usize) -> Outcome {
        let ttl = u64::try_from(self.generator.ttl().as_millis()).unwrap_or(u64::MAX);
        self.send_and_check(number, key, Op::Renew(ttl)).await.map(drop)
    }

    /// Finds out whether a cancelled hand-over has reached a waiter. If so, its subscription has
    /// ended, and it needs a new one to queue again.
    async fn settle_subscription(&mut self, number: usize, key: usize) -> Outcome {
        match self.slots[number].subscriptions[key] {
            Some(_) => self.renew(number, key).await,
            None => Ok(()),
        }
    }

    async fn pass(&mut self, time: Duration) {
        self.subject.pass(time).await;
        self.model.pass(time);
    }

    /// Returns the slot of the selected owner, holder or waiter, if there is one.
    fn number(&self, who: Who, key: usize) -> Option<usize> {
        let known = match who {
            Who::Owner(number) => return Some(number),
            Who::Holder(at) => (self.model.holders(key), at),
            Who::Waiter(at) => (self.model.waiters(key), at),
        };
        let owner = known.0.get(known.1 % known.0.len().max(1))?;
        self.slots.iter().position(|slot| slot.owner == *owner)
    }

    /// Returns the operation if the guarantees determine its effects. For a hand-over, tries each
    /// possible successor.
    fn make_deterministic(&self, number: usize, key: usize, op: Op) -> Option<Op> {
        let Op::HandOver(further) = op else {
            return Some(op).filter(|op| self.is_deterministic(number, key, *op));
        };
        let all = (further..).take(OWNERS).map(|further| further % OWNERS);
        let mut all = all.filter(|further| *further > 0).map(Op::HandOver);
        all.find(|op| self.is_deterministic(number, key, *op))
    }

    /// Returns whether the guarantees determine the effects of an operation.
    fn is_deterministic(&self, number: usize, key: usize, op: Op) -> bool {
        let slot = &self.slots[number];
        let waits = |slot: &Slot, key: usize| slot.subscriptions[key].is_some();
        // A tombstone may apply to the owner on every key, and so remove it from another key's
        // queue.
        let waits_elsewhere =
            (0..self.generator.keys).any(|other| other != key && waits(slot, other));

        match op {
            Op::Acquire | Op::AcquireAbove(_) | Op::Renew(_) | Op::Raise(_) => true,
            Op::Enqueue => !self.model.is_done(slot.owner),
            Op::Listen => !self.model.is_done(slot.owner) && !waits(slot, key),
            Op::Release => !waits_elsewhere,
            Op::HandOver(further) => {
                // A queue entry belongs to the provider that holds its subscription.
                let next = &self.slots[(number + further) % OWNERS];
                slot.mode.require_hand_over_to(next.mode).is_ok()
                    && slot.subscriptions.iter().all(Option::is_none)
                    && (!waits(next, key) || next.locks[key].same_provider(&slot.locks[key]))
            }
        }
    }

    /// Subscribes before a request that needs it.
    async fn subscribe_for(&mut self, number: usize, key: usize, op: Op) -> Outcome {
        if let Op::Listen = op {
            self.model.add_listener(key);
        }

        let slot = &mut self.slots[number];
        if matches!(op, Op::Enqueue | Op::Listen) && slot.subscriptions[key].is_none() {
            self.timings[key].record_subscription(self.began);
            for _ in 0..MAX_ATTEMPTS {
                match slot.locks[key].subscribe().await {
                    Ok(subscription) => {
                        slot.subscriptions[key] = Some(subscription);
                        return Ok(());
                    }
                    Err(error) if error.is_unavailable() => {}
                    Err(error) => return Err(error.to_string()),
                }
            }
            return Err("guarantee W3: subscribing should work again, but kept failing".into());
        }
        Ok(())
    }

    /// Cancels a request after up to `polls` polls, and then undoes it.
    async fn cancel_and_undo(
        &mut self,
        number: usize,
        key: usize,
        op: Op,
        polls: usize,
    ) -> Outcome {
        self.subscribe_for(number, key, op).await?;
        let request = self.request(number, key, op);
        poll_and_drop(polls, self.send(number, key, request)).await;
        if matches!(op, Op::Release | Op::HandOver(_)) {
            self.stop_if_break_may_be_due(key);
        }

        // The cancelled request may arrive after an undo has freed the key, so repeat
        // the undo until it finds nothing and leaves a tombstone.
        let mut response = Response::Released;
        while response == Response::Released {
            self.model.drop_request(key, request.request);
            response = self.send_and_check(number, key, Op::Release).await?;
        }
        if let Op::HandOver(further) = op {
            self.settle_subscription((number + further) % OWNERS, key).await?;
        }
        Ok(())
    }

    /// Builds the model's version of a request.
    fn request(&self, number: usize, key: usize, op: Op) -> Sent {
        let claimed = |slot: &Slot| {
            let ttl = self.ttl(self.generator.ttl());
            Claimed { owner: slot.owner, mode: slot.mode, ttl }
        };
        let claim = claimed(&self.slots[number]);
        let owner = self.slots[number].owner;
        let above = |by: u64| {
            let last = self.model.largest(key).map_or(0, FencingToken::as_u64);
            FencingToken::new((last + by).clamp(1, FencingToken::MAX_RAISE.as_u64()))
        };

        let request = match op {
            Op::Acquire | Op::Listen => Request::Attempt { claim, queues: false, floor: None },
            Op::AcquireAbove(by) => Request::Attempt { claim, queues: false, floor: above(by) },
            Op::Enqueue => Request::Attempt { claim, queues: true, floor: None },
            Op::Renew(ttl) => Request::Renew { owner, ttl: self.ttl(Duration::from_millis(ttl)) },
            Op::Raise(by) => {
                Request::Raise { owner, to: above(by).expect("the value is clamped to at least 1") }
            }
            Op::Release => Request::Release { owner },
            Op::HandOver(further) => {
                let next = claimed(&self.slots[(number + further) % OWNERS]);
                Request::HandOver { owner, next }
            }
        };
        Sent { op, request }
    }

    async fn send(&self, number: usize, key: usize, sent: Sent) -> lock_core::Result<Response> {
        // The model must see every copy of a request.
        let lock = self.slots[number].locks[key].without_resends();
        match (sent.op, sent.request) {
            (Op::Listen, _) => response(lock.listen().await),
            (_, Request::Attempt { queues: true, .. }) => response(lock.enqueue().await),
            (_, Request::Attempt { floor: Some(floor), .. }) => {
                response(lock.try_acquire_above(floor).await)
            }
            (_, Request::Attempt { .. }) => response(lock.try_acquire().await),
            (_, Request::Renew { ttl, .. }) => response(lock.renew(Ttl::new(ttl)?).await),
            (_, Request::Raise { to, .. }) => response(lock.raise(to).await),
            (_, Request::Release { .. }) => response(lock.release().await),
            (Op::HandOver(further), Request::HandOver { .. }) => {
                let next = &self.slots[(number + further) % OWNERS];
                response(lock.hand_to(next.locks[key].claim()).await)
            }
            (_, Request::HandOver { .. }) => {
                unreachable!("only `HandOver` makes a hand-over request")
            }
        }
    }

    /// Sends a request, retrying if its connection was cut, and checks the response against the
    /// model.
    async fn send_and_check(&mut self, number: usize, key: usize, op: Op) -> Outcome<Response> {
        for _ in 0..MAX_ATTEMPTS {
            let sent = self.request(number, key, op);
            match self.send(number, key, sent).await {
                Ok(response) => {
                    self.transcript.add(Entry::Request(key, sent.request, response));
                    self.compare(number, key, sent, response)?;
                    return Ok(response);
                }
                Err(error) if error.is_unavailable() => {
                    if error.effect() != Effect::NotApplied {
                        self.model.drop_request(key, sent.request);
                        if matches!(op, Op::Release | Op::HandOver(_)) {
                            self.stop_if_break_may_be_due(key);
                        }
                    }

                    if error.is_disconnected() {
                        self.subject.resends().record();
                    } else {
                        self.pass(Duration::from_millis(20)).await;
                    }
                }
                Err(error) => return Err(format!("a request failed: {error}")),
            }
        }
        Err("guarantee W3: the store should recover, but stayed unavailable".into())
    }

    /// Puts a fresh owner in a slot, after removing the old one from every queue.
    async fn replace(&mut self, number: usize, mode: Mode) -> Outcome {
        for key in 0..self.generator.keys {
            if self.slots[number].subscriptions[key].is_some() {
                self.send_and_check(number, key, Op::Release).await?;
            }
        }
        self.model.forget(self.slots[number].owner);
        self.slots[number] = self.fresh(mode);
        Ok(())
    }

    fn end_subscriptions(&mut self) {
        for slot in &mut self.slots {
            slot.subscriptions.fill_with(|| None);
        }
    }

    /// Cuts all connections, then has every waiter rejoin the queue or, if there is none, listen
    /// again.
    async fn cut(&mut self) -> Outcome {
        let Some(cut) = self.subject.cut_if_given() else { return Ok(()) };
        let subscriptions_of = |(number, slot): (usize, &Slot)| {
            let keys =
                (0..slot.subscriptions.len()).filter(|key| slot.subscriptions[*key].is_some());
            keys.map(|key| (number, key)).collect::<Vec<_>>()
        };
        let waiting: Vec<_> = self.slots.iter().enumerate().flat_map(subscriptions_of).collect();

        cut.call(()).await;
        self.end_subscriptions();
        self.model.end_subscriptions();

        let op = if self.generator.queues { Op::Enqueue } else { Op::Listen };
        for (number, key) in waiting {
            self.subscribe_for(number, key, op).await?;
            self.send_and_check(number, key, op).await?;
        }
        Ok(())
    }

    /// Releases whatever the final owners hold. This is only cleanup, since later schedules use
    /// different keys.
    pub(super) async fn clean_up(&self) -> Outcome {
        for lock in self.slots.iter().flat_map(|slot| &slot.locks) {
            let _ = lock.release().await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// How many times a request is tried while the store is unavailable.
const MAX_ATTEMPTS: usize = 20;

/// A request in two forms: for the store and for the model.
#[derive(Clone, Copy)]
struct Sent {
    op: Op,
    request: Request,
}

/// Returns the metadata that an owner uses for all its claims.
fn metadata_for(owner: Owner) -> Metadata {
    Metadata::new(format!("of owner {owner}")).unwrap()
}
