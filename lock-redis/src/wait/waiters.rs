//! The waiters of one provider, and what the messages to them mean.

use std::collections::HashMap;
#[cfg(feature = "cluster")]
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use lock_core::backend::{Claim, Mode, Signal, SignalSender, Subscription};
use redis::{PushInfo, PushKind, Value};

use crate::net::listener::Listener;
use crate::net::mutex::locked;

/// How long to remember an owner that neither listens nor has released. A request of it may still
/// be on its way.
const REMEMBERED: Duration = Duration::from_secs(60);

/// The number of waiters below which there is no sweep, because it would cost more than it frees.
const SWEEP_FLOOR: usize = 256;

/// Names a waiter in messages and in the queue: one owner at one key.
///
/// An application that chooses its owner tokens may use one for several keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaiterId(pub(super) u64);

impl WaiterId {
    pub(crate) fn new(claim: &Claim) -> Self {
        let mut key = DefaultHasher::new();
        claim.key().as_str().hash(&mut key);
        Self(claim.owner_token().fingerprint().as_u64() ^ key.finish())
    }
}

/// The owners of one provider that wait. All locks of one claim share its state here.
#[derive(Default)]
pub(crate) struct Waiters {
    /// By id. An owner is added when it subscribes, and removed when it has released.
    waiters: Mutex<HashMap<u64, Waiter>>,
    /// The number of waiters, so that callers can skip the mutex if there are none.
    count: AtomicUsize,
    /// The number of waiters at which the next sweep is due.
    sweep_at: AtomicUsize,
}

struct Waiter {
    /// Closed if the waiter is gone; `None` if its subscription was cut, so that it opens another.
    sender: Option<SignalSender>,
    /// Its sharded channel, in a cluster.
    shard: Option<Arc<str>>,
    /// The place that it may have in the queue of the store; `None` if no attempt of it took one.
    place: Option<Place>,
    /// The store has put it in line.
    in_line: bool,
    /// Since the waiter last subscribed, the store has answered an attempt that takes a place.
    answered: bool,
    /// How many attempts that take a place are unanswered. A copy of one may take the place late.
    unanswered: u32,
    /// Whether a prepared request of it may be sent, or be on its way; see `follow.rs`.
    followed: bool,
    seen: Instant,
}

/// Where an owner waits in the queue of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// In line: the store grants the key to it in its turn.
    Line,
    /// Behind all who are in line: it is told when the key may be free.
    Rear,
}

/// The letter of a claim in the queue and in the scripts, by its mode.
pub(crate) fn letter(mode: Mode) -> &'static str {
    match mode {
        Mode::Shared => "s",
        Mode::Permit { .. } => "p",
        _ => "q",
    }
}

/// The state of an owner, as far as this provider knows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Standing {
    /// The place that it may have in the queue of the key.
    pub(crate) place: Option<Place>,
    pub(crate) followed: bool,
}

impl Waiter {
    fn listens(&self) -> bool {
        self.sender.as_ref().is_some_and(|sender| !sender.is_closed())
    }
}

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Waiter>> {
        locked(&self.waiters)
    }

    /// Begins to listen for an owner. An owner that has a place keeps it.
    pub(super) fn add(&self, id: WaiterId, shard: Option<Arc<str>>) -> Subscription {
        let (sender, subscription) = Subscription::channel();
        let (sender, seen) = (Some(sender), Instant::now());
        let mut waiters = self.lock();
        if waiters.len() >= self.sweep_at.load(Ordering::Relaxed).max(SWEEP_FLOOR) {
            waiters.retain(|_, waiter| waiter.listens() || waiter.seen.elapsed() < REMEMBERED);
            self.sweep_at.store(2 * waiters.len(), Ordering::Relaxed);
        }
        let fresh = Waiter {
            sender: None,
            shard: None,
            place: None,
            in_line: false,
            answered: false,
            unanswered: 0,
            followed: false,
            seen,
        };
        let waiter = waiters.entry(id.0).or_insert(fresh);
        (waiter.sender, waiter.shard, waiter.answered, waiter.seen) = (sender, shard, false, seen);
        self.count.store(waiters.len(), Ordering::Release);
        subscription
    }

    /// Returns the state of a claim; `None` if it never subscribed, or has released since.
    pub(super) fn standing(&self, claim: &Claim) -> Option<Standing> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let waiters = self.lock();
        let waiter = waiters.get(&WaiterId::new(claim).0)?;
        Some(Standing { place: waiter.place, followed: waiter.followed })
    }

    /// Reserves a place in the queue for an attempt, before it is sent. Returns the place.
    ///
    /// An owner that is in line stays there. An owner without a subscription gets no place.
    pub(super) fn reserve_place(&self, id: WaiterId, wanted: Place) -> Option<Place> {
        let mut waiters = self.lock();
        let waiter = waiters.get_mut(&id.0).filter(|waiter| waiter.listens())?;
        let place = if waiter.place == Some(Place::Line) { Place::Line } else { wanted };
        (waiter.place, waiter.seen) = (Some(place), Instant::now());
        waiter.unanswered = waiter.unanswered.saturating_add(1);
        Some(place)
    }

    /// Records that such an attempt was answered. `joined` says that the owner is new in the queue.
    ///
    /// Returns whether it has lost a place during its present subscription. An earlier place may
    /// have ended with a grant, or with the subscription before.
    pub(super) fn record_answer(&self, id: WaiterId, joined: bool) -> bool {
        let mut waiters = self.lock();
        let Some(waiter) = waiters.get_mut(&id.0) else { return false };
        waiter.unanswered = waiter.unanswered.saturating_sub(1);
        let was_answered = std::mem::replace(&mut waiter.answered, true);
        if !joined || waiter.place != Some(Place::Line) {
            return false;
        }
        std::mem::replace(&mut waiter.in_line, true) && was_answered
    }

    /// Records that a prepared request of an owner may be sent at any time; see `follow.rs`.
    pub(super) fn record_follower(&self, id: WaiterId) {
        if let Some(waiter) = self.lock().get_mut(&id.0) {
            (waiter.followed, waiter.seen) = (true, Instant::now());
        }
    }

    /// Forgets an owner that has released.
    ///
    /// A late copy of an attempt may still take a place in the queue. Then the owner is remembered,
    /// and its next release gives that place up. `for_good` says that the owner has a tombstone,
    /// which refuses all copies.
    pub(super) fn remove(&self, id: WaiterId, for_good: bool) {
        if self.count.load(Ordering::Acquire) > 0 {
            let mut waiters = self.lock();
            let known = waiters.get(&id.0);
            if for_good || known.is_none_or(|waiter| waiter.unanswered == 0) {
                waiters.remove(&id.0);
            }
            self.count.store(waiters.len(), Ordering::Release);
        }
    }

    /// Whether a waiter's subscription is open.
    pub(super) fn is_heard(&self, id: u64) -> bool {
        self.lock().get(&id).is_some_and(Waiter::listens)
    }

    /// Returns the sharded channels that have a listener.
    #[cfg(feature = "cluster")]
    pub(super) fn shards(&self) -> HashSet<Arc<str>> {
        let waiters = self.lock();
        let listening = waiters.values().filter(|waiter| waiter.listens());
        listening.filter_map(|waiter| waiter.shard.clone()).collect()
    }

    /// Ends every subscription; waiters open another.
    pub(super) fn end(&self) {
        self.lock().values_mut().for_each(|waiter| waiter.sender = None);
    }

    /// Wakes a waiter.
    pub(super) fn hint(&self, id: u64) {
        self.send(id, Signal::Hint);
    }

    fn sender(&self, id: u64) -> Option<SignalSender> {
        self.lock().get(&id)?.sender.clone()
    }

    fn send(&self, id: u64, signal: Signal) {
        if let Some(sender) = self.sender(id) {
            sender.send(signal);
        }
    }

    /// Wakes a waiter later.
    fn hint_after(&self, id: u64, time: Duration) {
        let Some(sender) = self.sender(id) else { return };
        // The driver reports messages on a runtime.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                tokio::time::sleep(time).await;
                sender.send(Signal::Hint);
            });
        }
    }
}

impl Listener for Waiters {
    /// Takes a message: the waiter's id, a space, and what happened; see `queue.lua`.
    ///
    /// | text after the id | meaning |
    /// |---|---|
    /// | `granted` | the queue has granted the waiter the key |
    /// | `~` and a number | the key is free after that many ms |
    /// | anything else, or nothing | the key may be free |
    ///
    /// A message without an id is not from this crate and is ignored. A lost message does no harm.
    fn hear(&self, push: &PushInfo) {
        match (&push.kind, push.data.as_slice()) {
            (PushKind::Message | PushKind::SMessage, [_, Value::BulkString(text)]) => {
                let text = String::from_utf8_lossy(text);
                let (id, what) = text.split_once(' ').unwrap_or((&text, ""));
                let Ok(id) = u64::from_str_radix(id, 16) else { return };
                if let Some(millis) = what.strip_prefix('~').and_then(|text| text.parse().ok()) {
                    return self.hint_after(id, Duration::from_millis(millis));
                }
                self.send(id, if what == "granted" { Signal::Granted } else { Signal::Hint });
            }
            // A waiter whose slot has moved to another node opens another subscription there.
            (PushKind::SUnsubscribe, [Value::BulkString(shard), ..]) => {
                let of_it = |waiter: &Waiter| {
                    waiter.shard.as_ref().is_some_and(|one| one.as_bytes() == shard.as_slice())
                };
                let mut waiters = self.lock();
                let cut = waiters.values_mut().filter(|waiter| of_it(waiter));
                cut.for_each(|waiter| waiter.sender = None);
            }
            (PushKind::Disconnection, _) => self.end(),
            _ => {}
        }
    }
}
