//! A reference model of a lock store, against which random schedules are checked.
//!
//! The guarantees leave some choices to the store. It may serve the queue when a lease expires or
//! at the next attempt, and a cancelled request may or may not have taken effect. The model
//! therefore tracks every possible state of a key, and each response rules some of them out.

mod request;
mod state;

use std::collections::HashSet;
use std::time::Duration;

use lock_core::FencingToken;
use lock_core::backend::Mode;
pub(crate) use request::{Claimed, Owner, Request, Response, response};
use state::{GrantedBy, State};

/// What an inspection reports about a key.
#[derive(Debug)]
pub(crate) struct Seen {
    pub(crate) live: usize,
    pub(crate) listed: Vec<Listed>,
    pub(crate) waiting: Option<usize>,
}

/// What an inspection reports about a holder.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) owner: Owner,
    pub(crate) mode: Mode,
    pub(crate) remaining: Option<Duration>,
    pub(crate) token: Option<FencingToken>,
}

/// The properties of a store that affect the model.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreProperties {
    /// Whether it issues fencing tokens.
    pub(crate) fenced: bool,
    /// Whether a holder can raise its token beyond the store's clock.
    pub(crate) raises: bool,
    /// How late a lease may expire.
    pub(crate) late: Duration,
    /// How far a reported remaining time may exceed the TTL.
    pub(crate) error: Duration,
}

/// The possible states of all keys of a schedule.
#[derive(Debug)]
pub(crate) struct Model {
    now: Duration,
    properties: StoreProperties,
    /// For each key, the states consistent with every response so far. Empty once the guarantees no
    /// longer determine the responses.
    keys: Vec<Vec<State>>,
    /// The keys that have a subscriber outside the queue, which a store may count as a waiter.
    listeners: HashSet<usize>,
    /// Owners that have released or lost a key. A store may reject them on any key.
    done: HashSet<Owner>,
}

/// A response that the guarantees allow.
enum Expected {
    Holds(Owner),
    Given(Owner),
    Raised(Owner, FencingToken),
    Held(Duration),
    Plain(Response),
}

impl Model {
    pub(crate) fn new(keys: usize, properties: StoreProperties) -> Self {
        let keys = vec![vec![State::default()]; keys];
        let listeners = HashSet::new();
        let done = HashSet::new();
        Self { now: Duration::ZERO, properties, keys, listeners, done }
    }

    /// Returns whether an owner has released or lost a key.
    pub(crate) fn is_done(&self, owner: Owner) -> bool {
        self.done.contains(&owner)
    }

    /// Stops checking the responses for a key.
    pub(crate) fn stop_checking(&mut self, key: usize) {
        self.keys[key].clear();
    }

    /// Records that an owner is listening for the release of a key.
    pub(crate) fn add_listener(&mut self, key: usize) {
        self.listeners.insert(key);
    }

    /// Returns whether the queue may have granted a key to an owner that has not confirmed the
    /// grant.
    pub(crate) fn is_unconfirmed(&self, key: usize) -> bool {
        let is = |state: &State| state.holders.iter().any(|holder| !holder.confirmed);
        self.keys[key].iter().any(is)
    }

    /// Returns whether the store may not know the metadata of this holder yet.
    pub(crate) fn may_lack_metadata(&self, key: usize, owner: Owner) -> bool {
        let states = &self.keys[key];
        let lacks = |state: &State| state.of(owner).is_none_or(|holder| !holder.has_metadata);
        states.is_empty() || states.iter().any(lacks)
    }

    /// Returns whether every possible holder of a key is exclusive.
    pub(crate) fn is_exclusive(&self, key: usize) -> bool {
        let holders = self.keys[key].iter().flat_map(|state| &state.holders);
        holders.into_iter().all(|holder| holder.mode == Mode::Exclusive)
    }

    /// Returns the holders of a key in one of its possible states.
    pub(crate) fn holders(&self, key: usize) -> Vec<Owner> {
        let state = self.keys[key].first();
        state.into_iter().flat_map(|state| &state.holders).map(|holder| holder.owner).collect()
    }

    /// Returns the waiters for a key in one of its possible states.
    pub(crate) fn waiters(&self, key: usize) -> Vec<Owner> {
        let state = self.keys[key].first();
        state.into_iter().flat_map(|state| &state.queue).map(|waiter| waiter.owner).collect()
    }

    /// Returns the largest token reported for a key.
    pub(crate) fn largest(&self, key: usize) -> Option<FencingToken> {
        self.keys[key].iter().filter_map(|state| state.largest).max()
    }

    /// Checks a response. If no possible state allows it, the error describes those states.
    pub(crate) fn compare(
        &mut self,
        key: usize,
        request: Request,
        response: Response,
    ) -> Result<(), String> {
        let allowed = self.outcomes(key, request);
        self.finish(request);
        if let (Request::Renew { owner, .. }, Response::NotHeld) = (request, response) {
            // A quorum that has lost its majority undoes the grants on the remaining nodes.
            self.done.insert(owner);
        }
        if self.keys[key].is_empty() {
            return Ok(());
        }
        let fits = |(expected, mut state): (Expected, State)| {
            self.allows(key, &expected, response, &mut state).then_some(state)
        };
        let states = allowed.into_iter().filter_map(fits).collect();
        self.narrow(key, states, || format!("the response {response:?}"))
    }

    fn allows(
        &self,
        key: usize,
        expected: &Expected,
        response: Response,
        state: &mut State,
    ) -> bool {
        let fenced = self.properties.fenced;
        let has_seat = |state: &State, owner, seat| state.of(owner).is_some_and(|h| h.seat == seat);
        match (expected, response) {
            (Expected::Holds(owner), Response::Holds { token, seat }) => {
                has_seat(state, *owner, seat) && state.learn(*owner, token, fenced)
            }
            (Expected::Given(owner), Response::Given { token, seat, others }) => {
                (others != state.queue.is_empty() || self.listeners.contains(&key))
                    && has_seat(state, *owner, seat)
                    && state.learn(*owner, token, fenced)
            }
            (Expected::Raised(owner, to), Response::Raised(now)) => {
                state.learn_raised(*owner, *to, now)
            }
            (Expected::Held(max), Response::Held(reported)) => {
                reported.is_none_or(|reported| reported <= *max + self.properties.error)
            }
            (Expected::Plain(expected), response) => *expected == response,
            _ => false,
        }
    }

    /// Records a cancelled request, which may or may not have taken effect.
    pub(crate) fn drop_request(&mut self, key: usize, request: Request) {
        let taken = self.outcomes(key, request).into_iter().map(|(_, state)| state);
        let mut states = self.keys[key].clone();
        states.extend(taken);
        self.keys[key] = unique(states);
        self.finish(request);
    }

    fn finish(&mut self, request: Request) {
        if let Request::Release { owner } | Request::HandOver { owner, .. } = request {
            self.done.insert(owner);
        }
    }

    /// Checks the result of an inspection.
    pub(crate) fn inspect(&mut self, key: usize, seen: &Seen) -> Result<(), String> {
        if self.keys[key].is_empty() {
            return Ok(());
        }

        let now = self.now;
        let properties = self.properties;
        let states = self.keys[key].iter().flat_map(|state| state.served_or_not(now));
        let listens = self.listeners.contains(&key);

        let keep_if_consistent = |mut state: State| {
            let count = state.holders.len();
            let waiters_match =
                listens || seen.waiting.is_none_or(|waiting| waiting == state.queue.len());
            let counts_match = seen.live == count
                && seen.listed.len() <= count
                && seen.listed.is_empty() == (count == 0);
            if !waiters_match || !counts_match {
                return None;
            }

            let holders_match = seen.listed.iter().all(|listed| {
                let Some(holder) = state.of(listed.owner).copied() else { return false };
                let max = holder.ends - now + properties.error;
                holder.mode == listed.mode
                    && listed.remaining.is_none_or(|reported| reported <= max)
                    && (listed.token.is_none()
                        || state.learn(listed.owner, listed.token, properties.fenced))
            });
            holders_match.then_some(state)
        };

        let states = states.filter_map(keep_if_consistent).collect();
        self.narrow(key, states, || format!("the inspection {seen:?}"))
    }

    /// Keeps the states that are consistent with a response, and fails if there are none.
    fn narrow(
        &mut self,
        key: usize,
        states: Vec<State>,
        what: impl FnOnce() -> String,
    ) -> Result<(), String> {
        if states.is_empty() {
            let before: Vec<_> =
                self.keys[key].iter().map(|state| state.describe(self.now)).collect();
            let before = before.join(", or ");
            return Err(format!(
                "the guarantees do not allow {} for key {key}, which is {before}",
                what()
            ));
        }
        self.keys[key] = unique(states);
        Ok(())
    }

    /// Advances time for all keys.
    pub(crate) fn pass(&mut self, time: Duration) {
        self.now += time;
        for key in &mut self.keys {
            let passed: Option<Vec<_>> = key.drain(..).map(|state| state.at(self.now)).collect();
            *key = unique(passed.into_iter().flatten().flatten().collect());
        }
    }

    /// Expires the leases on a key.
    pub(crate) fn expire(&mut self, key: usize) {
        let now = self.now;
        for holder in self.keys[key].iter_mut().flat_map(|state| &mut state.holders) {
            holder.ends = now;
        }
        self.pass(Duration::ZERO);
    }

    /// Simulates the store losing its data.
    pub(crate) fn lose_data(&mut self) {
        // Tokens restart from the store's clock, which a raised token may be ahead of.
        let keeps = !self.properties.raises;
        for state in self.keys.iter_mut().flatten() {
            let largest = state.largest.filter(|_| keeps);
            *state = State { largest, ..State::default() };
        }
        self.keys.iter_mut().for_each(|key| *key = unique(std::mem::take(key)));
    }

    /// Records that all subscriptions have closed.
    pub(crate) fn end_subscriptions(&mut self) {
        for key in &mut self.keys {
            *key = unique(key.drain(..).flat_map(State::without_subscriptions).collect());
        }
    }

    /// Extends a wait so that it does not finish just after a lease is due to expire, when a store
    /// that expires leases late could be in either state.
    pub(crate) fn skip_uncertain_expiries(&self, mut time: Duration) -> Duration {
        let ends = || {
            let states = self.keys.iter().flatten();
            states.flat_map(|state| state.holders.iter().map(|holder| holder.ends))
        };
        let late = self.properties.late;
        let is_close = |end: &Duration, then| *end <= then && then <= *end + late;
        while let Some(end) = ends().find(|end| is_close(end, self.now + time)) {
            time = end + late + Duration::from_millis(1) - self.now;
        }
        time
    }

    /// Forgets the tombstones of an owner that will send no more requests.
    pub(crate) fn forget(&mut self, owner: Owner) {
        for key in &mut self.keys {
            key.iter_mut().for_each(|state| state.forget(owner));
            *key = unique(std::mem::take(key));
        }
    }
}

impl Model {
    /// Lists the responses that the guarantees allow, each with the resulting state.
    fn outcomes(&self, key: usize, request: Request) -> Vec<(Expected, State)> {
        let mut all = Vec::new();
        for state in &self.keys[key] {
            for state in state.served_or_not(self.now) {
                self.allowed_responses(state, request, &mut all);
            }
        }
        all
    }

    fn allowed_responses(
        &self,
        mut state: State,
        request: Request,
        all: &mut Vec<(Expected, State)>,
    ) {
        let now = self.now;
        match request {
            Request::Attempt { claim, queues, .. } => self.attempt(state, claim, queues, all),
            Request::Renew { owner, ttl } => match state.of_mut(owner) {
                Some(holder) => {
                    holder.ends = now + ttl;
                    holder.confirmed = true;
                    all.push((Expected::Holds(owner), state));
                }
                None => all.push((Expected::Plain(Response::NotHeld), state)),
            },
            Request::Raise { owner, to } => match state.of(owner) {
                Some(_) => all.push((Expected::Raised(owner, to), state)),
                None => all.push((Expected::Plain(Response::NotHeld), state)),
            },
            Request::Release { owner } => self.release(state, owner, all),
            Request::HandOver { owner, next } => self.hand_over(state, owner, next, all),
        }
    }

    fn attempt(
        &self,
        mut state: State,
        claim: Claimed,
        queues: bool,
        all: &mut Vec<(Expected, State)>,
    ) {
        let Claimed { owner, mode, ttl } = claim;
        if self.may_be_undone(&state, owner) {
            all.push((Expected::Plain(Response::Rejected), state.clone()));
        }
        if state.is_undone(owner, self.now) {
            return;
        }

        if let Some(holder) = state.of_mut(owner) {
            // A repeated grant never shortens the lease.
            holder.ends = holder.ends.max(self.now + ttl);
            holder.confirmed = true;
            holder.has_metadata = true;
            return all.push((Expected::Holds(owner), state));
        }

        // Any attempt makes the store serve the queue, if it has not done so already.
        if state.next().is_some_and(|next| next.owner != owner) {
            return;
        }

        let is_next = state.queue.first().is_none_or(|head| head.owner == owner);
        if is_next && state.fits(mode) {
            state.forget(owner);
            state.grant(claim, self.now + ttl, GrantedBy::Request);
            state.serve(self.now);
            return all.push((Expected::Holds(owner), state));
        }

        if queues && state.queue.iter().all(|waiter| waiter.owner != owner) {
            state.queue.push(claim);
        }
        let remaining = state.holders.iter().map(|holder| holder.ends - self.now).max();
        all.push((Expected::Held(remaining.unwrap_or_default()), state));
    }

    fn release(&self, mut state: State, owner: Owner, all: &mut Vec<(Expected, State)>) {
        if state.remove(owner, self.now) {
            return all.push((Expected::Plain(Response::Released), state));
        }
        state.undo(owner, self.now);
        let states = state.served_or_not(self.now).into_iter();
        all.extend(states.map(|state| (Expected::Plain(Response::NotHeld), state)));
    }

    fn hand_over(
        &self,
        mut state: State,
        owner: Owner,
        next: Claimed,
        all: &mut Vec<(Expected, State)>,
    ) {
        let now = self.now;
        let holds = state.of(owner).is_some();
        if !holds && state.of(next.owner).is_none() {
            return self.release(state, owner, all);
        }

        if holds && self.may_be_undone(&state, next.owner) {
            let mut freed = state.clone();
            freed.remove(owner, now);
            all.push((Expected::Plain(Response::Rejected), freed));
        }
        if holds && state.is_undone(next.owner, now) {
            return;
        }

        state.holders.retain(|holder| holder.owner != owner);
        if let Some(holder) = state.of_mut(next.owner) {
            holder.ends = holder.ends.max(now + next.ttl);
            holder.confirmed = true;
        } else if state.fits(next.mode) {
            state.forget(next.owner);
            state.grant(next, now + next.ttl, GrantedBy::Request);
        } else {
            state.serve(now);
            return all.push((Expected::Plain(Response::Rejected), state));
        }

        if holds {
            state.serve(now);
        }
        all.push((Expected::Given(next.owner), state));
    }

    /// Returns whether a store may reject an owner for having released or lost a key earlier.
    fn may_be_undone(&self, state: &State, owner: Owner) -> bool {
        state.is_undone(owner, self.now) || self.done.contains(&owner)
    }
}

fn unique(states: Vec<State>) -> Vec<State> {
    let mut unique = Vec::with_capacity(states.len());
    for state in states {
        if !unique.contains(&state) {
            unique.push(state);
        }
    }
    unique
}
