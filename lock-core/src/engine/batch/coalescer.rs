//! Deciding which acquisitions and releases share a request.
//!
//! An operation is sent individually unless two others on its route are outstanding. Otherwise it
//! joins a *gathering*, which a task sends when it is full, or as soon as the route has fewer than
//! two recent requests in flight and a request slot is free.
//!
//! A gathering also waits while the members of a finished batch resume, because their next
//! operations often follow at once. Otherwise the first few would leave without the rest, and each
//! batch would break up into several small ones.

use std::collections::hash_map;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use foldhash::HashMap;
use tokio::runtime::{self, Handle};
use tokio::sync::Notify;

use super::Route;
use super::member::Entry;
use crate::backend::BatchOperation;
use crate::clock::Moment;
use crate::engine::Engine;
use crate::limiter::{FULL_BATCH, share_woken_task};
use crate::mutex;
use crate::value::LockKey;

/// How many outstanding operations make the next one gather, and how many recent requests hold a
/// gathering back. Two keep the store busy while the client handles a response.
const OVERLAP: usize = 2;

/// How long a request or a response counts as recent. This bounds the delay that a hung request or
/// a paused member can cause.
const RECENT: Duration = Duration::from_millis(1);

/// Each runtime gathers separately, so that one that stalls or shuts down strands no other.
pub(super) type TrafficId = (runtime::Id, Route);

/// A client's outstanding acquisitions and releases that could share a request.
#[derive(Default)]
pub(crate) struct Coalescer {
    /// A route has an entry only while it is in use.
    traffic: Mutex<HashMap<TrafficId, Traffic>>,
    /// The length of `traffic`, so that a lone operation can skip the mutex.
    count: AtomicUsize,
}

/// Releases gather separately because they have priority for a slot. Whichever gathering gets one
/// first takes the other along, unless the releases would then have to wait for slow grants.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Acquire,
    Release,
}

impl Kind {
    pub(super) fn of(operation: &BatchOperation) -> Self {
        match operation {
            BatchOperation::Acquire(_) => Self::Acquire,
            BatchOperation::Release(_) => Self::Release,
        }
    }
}

/// The state of one route on one runtime.
#[derive(Default)]
pub(super) struct Traffic {
    /// The operations that are gathering or in flight.
    pub(super) operations: usize,
    /// When the latest requests in flight stop being recent. Unused places are in the past.
    recent_until: [Moment; OVERLAP],
    /// When to stop waiting for the members of the latest finished batch.
    resuming_until: Moment,
    /// Indexed by [`Kind`].
    gatherings: [Gathering; 2],
}

#[derive(Default)]
struct Gathering {
    entries: Vec<Entry>,
    /// Wakes the task that will send the entries. There always is one if there are entries.
    sender: Option<Arc<Notify>>,
}

/// What the caller must do after adding an entry to a gathering.
pub(super) enum Added {
    Nothing,
    /// Start the task that sends the gathering.
    Opened(Arc<Notify>),
    /// Send these entries now.
    Filled(Vec<Entry>),
}

impl Traffic {
    /// Returns whether an operation on this key should gather. A batch has each key only once.
    pub(super) fn admits(&self, key: &LockKey) -> bool {
        let mut entries = self.gatherings.iter().flat_map(|gathering| &gathering.entries);
        self.operations >= OVERLAP && entries.all(|entry| entry.key() != key)
    }

    pub(super) fn add(&mut self, entry: Entry) -> Added {
        self.operations += 1;
        let Gathering { entries, sender } = &mut self.gatherings[entry.kind() as usize];
        entries.reserve_exact(FULL_BATCH - entries.len());
        entries.push(entry);
        if entries.len() == FULL_BATCH {
            Added::Filled(std::mem::take(entries))
        } else if sender.is_none() {
            Added::Opened(Arc::clone(sender.insert(Arc::default())))
        } else {
            Added::Nothing
        }
    }

    /// Returns when a gathering may be sent, unless a request finishes earlier.
    pub(super) fn held_back_until(&self) -> Moment {
        self.recent_until.into_iter().min().unwrap_or_default().max(self.resuming_until)
    }

    /// Returns any key in a gathering. If there is none, its task is no longer needed.
    pub(super) fn any_key_or_close(&mut self, kind: Kind) -> Option<LockKey> {
        let gathering = &mut self.gatherings[kind as usize];
        let key = gathering.entries.first().map(|entry| entry.key().clone());
        gathering.sender.take_if(|_| key.is_none());
        key
    }

    /// Ends a gathering and returns its entries.
    pub(super) fn close(&mut self, kind: Kind) -> Vec<Entry> {
        std::mem::take(&mut self.gatherings[kind as usize]).entries
    }

    /// Adds the entries of the other gathering, if they fit.
    pub(super) fn top_up(&mut self, entries: &mut Vec<Entry>) {
        for other in &mut self.gatherings {
            if entries.len() + other.entries.len() <= FULL_BATCH {
                entries.append(&mut other.entries);
            }
        }
    }

    fn is_unused(&self) -> bool {
        self.operations == 0 && self.gatherings.iter().all(|gathering| gathering.sender.is_none())
    }
}

impl Coalescer {
    pub(super) fn is_idle(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// Runs `action` under the mutex. It must not drop an [`Entry`], which can run backend code.
    pub(super) fn with<T>(&self, id: TrafficId, action: impl FnOnce(&mut Traffic) -> T) -> T {
        let mut all = mutex::lock(&self.traffic);
        let mut traffic = match all.entry(id) {
            hash_map::Entry::Occupied(traffic) => traffic,
            hash_map::Entry::Vacant(vacant) => vacant.insert_entry(Traffic::default()),
        };
        let result = action(traffic.get_mut());
        if traffic.get().is_unused() {
            traffic.remove();
        }
        self.count.store(all.len(), Ordering::Relaxed);
        result
    }

    /// Counts a request until the result is dropped, along with `operations` that no
    /// [`Member`](super::member::Member) counts.
    pub(super) fn begin(&self, id: TrafficId, operations: usize, now: Moment) -> InFlight<'_> {
        let until = now.after(RECENT);
        self.with(id, |traffic| {
            traffic.operations += operations;
            if let Some(oldest) = traffic.recent_until.iter_mut().min() {
                *oldest = until;
            }
        });
        InFlight { coalescer: self, id, operations, until, resuming_until: None }
    }
}

/// A request in flight. Dropping it lets the gatherings of its route proceed.
pub(super) struct InFlight<'a> {
    coalescer: &'a Coalescer,
    id: TrafficId,
    operations: usize,
    until: Moment,
    resuming_until: Option<Moment>,
}

impl InFlight<'_> {
    /// Holds new gatherings back until this is dropped, but at most until the returned time.
    pub(super) fn hold_back(&mut self, now: Moment) -> Moment {
        let until = *self.resuming_until.insert(now.after(RECENT));
        self.coalescer.with(self.id, |traffic| traffic.resuming_until = until);
        until
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let senders = self.coalescer.with(self.id, |traffic| {
            traffic.operations -= self.operations;
            let mut recent = traffic.recent_until.iter_mut();
            if let Some(until) = recent.find(|until| **until == self.until) {
                *until = Moment::default();
            }
            if self.resuming_until == Some(traffic.resuming_until) {
                traffic.resuming_until = Moment::default();
            }
            traffic.gatherings.each_ref().map(|gathering| gathering.sender.clone())
        });
        if senders.iter().any(Option::is_some) {
            senders.iter().flatten().for_each(|sender| sender.notify_one());
            share_woken_task();
        }
    }
}

impl Engine {
    /// Returns `None` if operations on this key cannot be coalesced.
    pub(super) fn traffic_id(&self, key: &LockKey) -> Option<TrafficId> {
        self.provider.as_batch()?;
        Some((Handle::try_current().ok()?.id(), self.route(key)?))
    }

    /// Runs an operation individually. If it has a `key`, it counts as outstanding from the moment
    /// it has to wait, so a store that responds immediately is never coalesced.
    pub(crate) fn unbatched<F: Future>(
        &self,
        key: Option<&LockKey>,
        mut operation: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        let mut key = key;
        let mut in_flight = None;
        poll_fn(move |context| {
            let poll = operation.as_mut().poll(context);
            if poll.is_ready() {
                drop(in_flight.take());
            } else if let Some(id) = key.take().and_then(|key| self.traffic_id(key)) {
                in_flight = Some(self.coalescer.begin(id, 1, self.clock.now()));
            }
            poll
        })
    }
}
