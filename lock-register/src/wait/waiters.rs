//! A provider's subscribed waiters for one key, and which of them a record concerns.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::OwnerToken;
use lock_core::backend::{Claim, Mode, Signal, SignalSender, Subscription};
use tokio::runtime;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::contract::limits::Limits;
use crate::contract::time::Time;
use crate::record::Record;
use crate::record::wait_queue::max_places;

/// The subscriptions to one key.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    state: Mutex<State>,
    /// Wakes the followers when a waiter comes or goes, or this provider has written the record.
    pub(crate) changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// In arrival order.
    waiters: Vec<Waiter>,
    /// The runtimes that have a follower. Each has its own, because another may stall or end.
    followed: HashSet<runtime::Id>,
    /// The number of attempts so far, which orders them relative to the followers' reads.
    attempts: u64,
    /// No waiter joins the queue before this time, because too many others are trying to.
    held_off_until: Option<Instant>,
}

#[derive(Debug)]
struct Waiter {
    owner: OwnerToken,
    mode: Mode,
    /// Whether the waiter stays out of a queue that [takes no waiters](Record::takes_waiters).
    holds_back: bool,
    sender: SignalSender,
    /// `None` until the waiter has found the key held.
    attempt: Option<LastAttempt>,
    /// The nonce of the record that last caused a signal. Each version causes only one while the
    /// waiter is due, so that a signal and the attempt that it prompts cannot form a loop.
    signalled: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct LastAttempt {
    number: u64,
    queues: bool,
    runtime: runtime::Id,
}

/// What a follower has to do next, after [`Waiters::signal`].
#[derive(Debug, Default)]
pub(crate) struct Outlook {
    /// The record suggests a hint, but may be older than the waiter's own attempt.
    pub(crate) is_stale: bool,
    /// The best position of a local waiter in the queue.
    pub(crate) position: Option<usize>,
    /// The time until the first local waiter's place expires.
    pub(crate) place_left: Option<Duration>,
}

impl Waiters {
    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Opens a subscription, which replaces any earlier one of the same owner.
    pub(crate) fn subscribe(&self, claim: &Claim) -> Subscription {
        let (sender, subscription) = Subscription::channel();
        let owner = *claim.owner_token();
        let mode = claim.mode();
        let waiters = &mut self.state().waiters;
        waiters.retain(|waiter| waiter.owner != owner && !waiter.sender.is_closed());
        let holds_back = claim.has_new_owner();
        waiters.push(Waiter { owner, mode, holds_back, sender, attempt: None, signalled: None });
        subscription
    }

    pub(crate) fn is_subscribed(&self, owner: &OwnerToken) -> bool {
        let is_open = |waiter: &Waiter| waiter.owner == *owner && !waiter.sender.is_closed();
        self.state().waiters.iter().any(is_open)
    }

    /// Returns whether an owner has made an attempt since it subscribed.
    pub(crate) fn has_waited(&self, owner: &OwnerToken) -> bool {
        self.state().waiters.iter().any(|waiter| waiter.owner == *owner && waiter.attempt.is_some())
    }

    /// Closes an owner's subscription, and returns whether it had one.
    pub(crate) fn unsubscribe(&self, owner: &OwnerToken) -> bool {
        self.state().waiters.extract_if(.., |waiter| waiter.owner == *owner).count() > 0
    }

    /// Records that an owner is still waiting after an attempt. Returns whether the caller must
    /// start a follower on this runtime.
    pub(crate) fn wait(&self, owner: &OwnerToken, queues: bool, runtime: runtime::Id) -> bool {
        let State { waiters, followed, attempts, .. } = &mut *self.state();
        let Some(waiter) = waiters.iter_mut().find(|waiter| waiter.owner == *owner) else {
            return false;
        };
        *attempts += 1;
        waiter.attempt = Some(LastAttempt { number: *attempts, queues, runtime });
        followed.insert(runtime)
    }

    /// Returns the number of attempts so far, or `None` if this runtime has no waiter left. Its
    /// follower must then stop.
    pub(crate) fn follow(&self, runtime: runtime::Id) -> Option<u64> {
        let mut state = self.state();
        state.waiters.retain(|waiter| !waiter.sender.is_closed());
        if state.waiters.iter().any(|waiter| waiter.is_on(runtime)) {
            return Some(state.attempts);
        }
        state.followed.remove(&runtime);
        None
    }

    /// Closes the subscriptions that depend on a follower whose runtime has shut down.
    pub(crate) fn abandon(&self, runtime: runtime::Id) {
        let mut state = self.state();
        state.waiters.retain(|waiter| !waiter.is_on(runtime));
        state.followed.remove(&runtime);
    }

    /// Keeps the waiters that have no place from asking for one.
    pub(crate) fn hold_off(&self, pause: Duration) {
        self.state().held_off_until = Some(Instant::now() + pause);
    }

    pub(crate) fn held_off_for(&self) -> Duration {
        let until = self.state().held_off_until;
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    pub(crate) fn owners(&self) -> HashSet<String> {
        self.state().waiters.iter().map(|waiter| waiter.owner.expose().to_owned()).collect()
    }

    /// Signals the waiters that an attempt would now help. A renewal therefore wakes nobody.
    ///
    /// `record` must have been advanced to `time`, and reflects the first `attempts` attempts.
    pub(crate) fn signal(
        &self,
        record: &Record,
        attempts: u64,
        limits: Limits,
        time: &Time,
    ) -> Outlook {
        let places = record.queue.places();
        let positions: HashMap<_, _> = places.iter().map(|place| &*place.owner).zip(0..).collect();
        let holders: HashMap<_, _> = record.holders.iter().map(|one| (&*one.owner, one)).collect();
        let may_join = self.held_off_for().is_zero();
        let waiters = &mut self.state().waiters;

        let own_positions =
            || waiters.iter().filter_map(|one| positions.get(one.owner.expose()).copied());
        let place_left = own_positions().map(|at| time.until(places[at].ends)).min();
        let is_ours = record.foreign_expiry(time).is_none();
        let mut outlook = Outlook {
            is_stale: false,
            position: own_positions().min(),
            place_left: place_left.filter(|_| is_ours),
        };

        // After an expiry, any attempt serves the queue. The same goes for a stored record that was
        // freed by the release of 2026-12-25, which had no queue.
        let is_unserved = record.next_waiter(limits.holders(), time).is_some();
        let is_open = record.takes_waiters(limits, time);
        let mut room = if is_ours { max_places(limits).saturating_sub(places.len()) } else { 0 };

        for waiter in waiters {
            let Some(attempt) = waiter.attempt else { continue };
            let owner = waiter.owner.expose();
            let held = holders.get(owner).filter(|lease| lease.mode().is_kind_of(waiter.mode));
            let is_due = match (held, positions.get(owner)) {
                (Some(lease), _) => lease.offered.is_some(),
                (None, Some(at)) => is_unserved && outlook.position == Some(*at),
                (None, None) if waiter.holds_back && !is_open => false,
                (None, None) if attempt.queues && may_join => {
                    // Wake only as many waiters as the queue has room for.
                    let has_room = room > 0;
                    room = room.saturating_sub(1);
                    has_room
                }
                (None, None) => places.is_empty() && record.fits(waiter.mode, time),
            };

            // A grant is identified by its token, since other writes may precede the confirmation.
            let cause = held.map_or(record.nonce, |lease| lease.fencing);
            // Another library can take and release the key without changing the record's nonce.
            waiter.signalled = waiter.signalled.filter(|_| is_due);
            if !is_due || waiter.signalled == Some(cause) {
                continue;
            }
            // The record predates this waiter's latest attempt, so it has to be read again.
            if held.is_none() && attempt.number > attempts {
                outlook.is_stale = true;
                continue;
            }

            waiter.signalled = Some(cause);
            waiter.sender.send(if held.is_some() { Signal::Granted } else { Signal::Hint });
        }
        outlook
    }
}

impl Waiter {
    fn is_on(&self, runtime: runtime::Id) -> bool {
        self.attempt.is_some_and(|attempt| attempt.runtime == runtime)
    }
}
