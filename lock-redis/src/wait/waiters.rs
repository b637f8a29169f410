//! Tracks a provider's waiters and dispatches notifications to them.

use std::collections::HashMap;
#[cfg(feature = "cluster")]
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use lock_core::__private::{locked, spawn_on};
use lock_core::backend::{Claim, Mode, Signal, SignalSender, Subscription};
use redis::{PushInfo, PushKind, Value};

use crate::net::listener::Listener;

/// How long to remember an owner that has unsubscribed without releasing, since one of its requests
/// may still be in flight.
const WAITER_RETENTION: Duration = Duration::from_secs(60);

/// Below this many waiters, a sweep is not worth its cost.
const SWEEP_FLOOR: usize = 256;

/// Identifies a waiter in messages and queue entries.
///
/// It covers the key as well as the owner, because an application that chooses its own owner tokens
/// may use one for several keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaiterId(pub(super) u64);

impl WaiterId {
    pub(crate) fn new(claim: &Claim) -> Self {
        let mut key = DefaultHasher::new();
        claim.key().as_str().hash(&mut key);
        Self(claim.owner_token().fingerprint().as_u64() ^ key.finish())
    }
}

/// A provider's waiting owners. All `Lock` instances for the same claim share an entry.
#[derive(Default)]
pub(crate) struct Waiters {
    /// Keyed by ID. An owner is added when it subscribes and removed when it releases.
    waiters: Mutex<HashMap<u64, Waiter>>,
    /// The number of waiters, which lets callers skip the mutex when there are none.
    count: AtomicUsize,
    /// The number of waiters that triggers the next sweep.
    sweep_at: AtomicUsize,
}

struct Waiter {
    /// Closed once the waiter is gone. Set to `None` to end the subscription, which makes the
    /// waiter resubscribe.
    sender: Option<SignalSender>,
    /// The waiter's sharded channel, in a cluster.
    shard: Option<Arc<str>>,
    /// The place it may have in the server's queue, or `None` if no attempt has asked for one.
    place: Option<Place>,
    /// Whether the server has confirmed adding it to the FIFO queue.
    is_queued: bool,
    /// Whether an enqueuing attempt has completed since the waiter last subscribed.
    completed: bool,
    /// The number of enqueuing attempts without a response. Any of them may still join the queue.
    in_flight: u32,
    /// Whether a prepared acquisition for it is armed or in flight. See `follow.rs`.
    followed: bool,
    seen: Instant,
}

/// Where an owner waits in the server's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// In arrival order. The server grants it the key when its turn comes.
    Fifo,
    /// Behind all FIFO waiters. It is only notified that the key may be free.
    Rear,
}

/// Returns the letter that represents a mode in queue entries and script arguments.
pub(crate) fn letter(mode: Mode) -> &'static str {
    match mode {
        Mode::Shared => "s",
        Mode::Permit { .. } => "p",
        _ => "q",
    }
}

/// What this provider knows about a waiting owner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaiterState {
    /// The place it may have in the key's queue.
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

    /// Registers a subscription for an owner, keeping any place it already has.
    pub(super) fn add(&self, id: WaiterId, shard: Option<Arc<str>>) -> Subscription {
        let (sender, subscription) = Subscription::channel();
        let sender = Some(sender);
        let seen = Instant::now();
        let mut waiters = self.lock();

        // Sweeping only when the map has doubled keeps the amortized cost per waiter constant.
        if waiters.len() >= self.sweep_at.load(Ordering::Relaxed).max(SWEEP_FLOOR) {
            waiters
                .retain(|_, waiter| waiter.listens() || waiter.seen.elapsed() < WAITER_RETENTION);
            self.sweep_at.store(2 * waiters.len(), Ordering::Relaxed);
        }

        let fresh = Waiter {
            sender: None,
            shard: None,
            place: None,
            is_queued: false,
            completed: false,
            in_flight: 0,
            followed: false,
            seen,
        };
        let waiter = waiters.entry(id.0).or_insert(fresh);
        waiter.sender = sender;
        waiter.shard = shard;
        waiter.completed = false;
        waiter.seen = seen;

        self.count.store(waiters.len(), Ordering::Release);
        subscription
    }

    /// Returns a claim's waiter state, or `None` if it never subscribed or has since released.
    pub(super) fn waiter_state(&self, claim: &Claim) -> Option<WaiterState> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let waiters = self.lock();
        let waiter = waiters.get(&WaiterId::new(claim).0)?;
        Some(WaiterState { place: waiter.place, followed: waiter.followed })
    }

    /// Records that an attempt is about to join the queue, and returns the place it should ask for.
    ///
    /// A FIFO waiter is never moved to the rear, and an owner without a subscription gets no place.
    pub(super) fn reserve_place(&self, id: WaiterId, wanted: Place) -> Option<Place> {
        let mut waiters = self.lock();
        let waiter = waiters.get_mut(&id.0).filter(|waiter| waiter.listens())?;
        let place = if waiter.place == Some(Place::Fifo) { Place::Fifo } else { wanted };
        waiter.place = Some(place);
        waiter.seen = Instant::now();
        waiter.in_flight = waiter.in_flight.saturating_add(1);
        Some(place)
    }

    /// Records the response to such an attempt. `joined` means that it added the owner to the
    /// queue.
    ///
    /// Returns whether the owner lost a place during its current subscription. Earlier places do
    /// not count, since they may have ended with a grant or with the previous subscription.
    pub(super) fn record_response(&self, id: WaiterId, joined: bool) -> bool {
        let mut waiters = self.lock();
        let Some(waiter) = waiters.get_mut(&id.0) else { return false };
        waiter.in_flight = waiter.in_flight.saturating_sub(1);
        let had_completed = std::mem::replace(&mut waiter.completed, true);
        if !joined || waiter.place != Some(Place::Fifo) {
            return false;
        }
        std::mem::replace(&mut waiter.is_queued, true) && had_completed
    }

    /// Records that a prepared acquisition may be sent for this owner at any time. See `follow.rs`.
    pub(super) fn record_follower(&self, id: WaiterId) {
        if let Some(waiter) = self.lock().get_mut(&id.0) {
            waiter.followed = true;
            waiter.seen = Instant::now();
        }
    }

    /// Forgets an owner that has released.
    ///
    /// If a delayed attempt could still join the queue, the owner is kept so that its next release
    /// removes that entry. This is unnecessary when it is `tombstoned`, because the tombstone
    /// rejects such attempts.
    pub(super) fn remove(&self, id: WaiterId, tombstoned: bool) {
        if self.count.load(Ordering::Acquire) > 0 {
            let mut waiters = self.lock();
            let known = waiters.get(&id.0);
            if tombstoned || known.is_none_or(|waiter| waiter.in_flight == 0) {
                waiters.remove(&id.0);
            }
            self.count.store(waiters.len(), Ordering::Release);
        }
    }

    /// Whether a waiter's subscription is open.
    pub(super) fn is_subscribed(&self, id: u64) -> bool {
        self.lock().get(&id).is_some_and(Waiter::listens)
    }

    /// Returns the sharded channels that have a listener.
    #[cfg(feature = "cluster")]
    pub(super) fn shards(&self) -> HashSet<Arc<str>> {
        let waiters = self.lock();
        let listening = waiters.values().filter(|waiter| waiter.listens());
        listening.filter_map(|waiter| waiter.shard.clone()).collect()
    }

    /// Ends every subscription, which makes the waiters resubscribe.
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

    /// Wakes a waiter after a delay.
    fn hint_after(&self, id: u64, time: Duration) {
        let Some(sender) = self.sender(id) else { return };
        // The driver delivers push messages within a runtime.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            spawn_on(&runtime, async move {
                tokio::time::sleep(time).await;
                sender.send(Signal::Hint);
            });
        }
    }
}

impl Listener for Waiters {
    /// Handles a message, which consists of a waiter ID, a space and an event. See `queue.lua`.
    ///
    /// | event | meaning |
    /// |---|---|
    /// | `granted` | the queue has granted the key to this waiter |
    /// | `~` and a number | the key will be free in that many milliseconds |
    /// | anything else, or nothing | the key may be free |
    ///
    /// Messages without an ID are ignored, and a lost message is harmless.
    fn on_push(&self, push: &PushInfo) {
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
            // The slot has moved, so its waiters must resubscribe on the new node.
            (PushKind::SUnsubscribe, [Value::BulkString(shard), ..]) => {
                let is_on_shard = |waiter: &Waiter| {
                    waiter.shard.as_ref().is_some_and(|one| one.as_bytes() == shard.as_slice())
                };
                let mut waiters = self.lock();
                for waiter in waiters.values_mut().filter(|waiter| is_on_shard(waiter)) {
                    waiter.sender = None;
                }
            }
            (PushKind::Disconnection, _) => self.end(),
            _ => {}
        }
    }
}
