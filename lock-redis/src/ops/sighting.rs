//! Keeps waiters from taking a key whose holder the server has forgotten.
//!
//! A server that restarts without its data finds every key free, while their holders carry on until
//! their next renewal. It cannot tell that this has happened, but a waiter can: one process refused
//! it, and the next one lacks the key. The waiter then treats the key as held for one TTL from the
//! start of that process, by which time any earlier lease has ended.
//!
//! A provider's waiters on one key share what they have seen, because only the first of them sends
//! attempts, and because a waiter changes its owner token during an outage.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use lock_core::__private::{locked, warn};
use lock_core::backend::Attempt;
use lock_core::{LockKey, Result};

use super::bound_claim::BoundClaim;
use super::store::Store;
use crate::net::identity::Process;

/// How long a sighting outlives a failed attempt. A candidate for leader starts a new acquisition
/// whenever an outage has ended the last one.
const KEEP_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// The keys that a provider's waiters have found held.
#[derive(Default)]
pub(crate) struct Sightings {
    keys: Mutex<HashMap<LockKey, Weak<Sighting>>>,
    /// The length of `keys`, so that uncontended acquisitions need not lock it.
    count: AtomicUsize,
    /// The sightings whose attempts have failed, in the order in which they are given up.
    kept: Mutex<VecDeque<(Instant, Arc<Sighting>)>>,
}

/// What is known about a key's holder, for as long as the key has waiters.
pub(super) struct Sighting {
    all: Weak<Sightings>,
    key: LockKey,
    seen: Mutex<Seen>,
}

struct Seen {
    /// The server process that was last asked about the key.
    process: Arc<Process>,
    /// Whether that process has lacked the key from the start.
    is_forgotten: bool,
    /// The most time that the current holder's lease has had left.
    longest: Duration,
    /// How much it had left at the last attempt, and when that was.
    last: (Duration, Instant),
    /// When the sighting was last added to [`Sightings::kept`].
    kept_at: Option<Instant>,
}

/// What an attempt depends on.
pub(super) enum Expected {
    /// It may be sent, but only to this process if there is one.
    Process(Option<Arc<Process>>),
    /// A forgotten holder may have the key for this long.
    Holder(Duration),
}

/// One claim's share in its key's sighting.
pub(super) struct Witness(Mutex<Option<Arc<Sighting>>>);

impl Store {
    pub(super) fn sighting(&self, key: &LockKey) -> Option<Arc<Sighting>> {
        let all = self.sightings.as_ref().filter(|all| all.count.load(Ordering::Relaxed) > 0)?;
        all.drop_expired();
        locked(&all.keys).get(key)?.upgrade()
    }
}

impl Sightings {
    fn get_or_insert(self: &Arc<Self>, key: &LockKey, process: &Arc<Process>) -> Arc<Sighting> {
        let mut keys = locked(&self.keys);
        if let Some(sighting) = keys.get(key).and_then(Weak::upgrade) {
            return sighting;
        }

        let seen = Mutex::new(Seen {
            process: Arc::clone(process),
            is_forgotten: false,
            longest: Duration::ZERO,
            last: (Duration::ZERO, Instant::now()),
            kept_at: None,
        });
        let sighting = Arc::new(Sighting { all: Arc::downgrade(self), key: key.clone(), seen });
        keys.insert(key.clone(), Arc::downgrade(&sighting));
        self.count.store(keys.len(), Ordering::Relaxed);
        sighting
    }

    fn drop_expired(&self) {
        let mut kept = locked(&self.kept);
        while kept.front().is_some_and(|(since, _)| since.elapsed() >= KEEP_AFTER_FAILURE) {
            kept.pop_front();
        }
    }
}

impl Drop for Sighting {
    fn drop(&mut self) {
        let Some(all) = self.all.upgrade() else { return };
        let mut keys = locked(&all.keys);
        if keys.get(&self.key).is_some_and(|current| current.strong_count() == 0) {
            keys.remove(&self.key);
            all.count.store(keys.len(), Ordering::Relaxed);
        }
    }
}

impl Seen {
    /// Records how long the holder's lease has left. Renewals only ever move its end forward.
    fn record_lease(&mut self, left: Duration) {
        let now = Instant::now();
        let (before, at) = self.last;
        let expected = before.saturating_sub(now - at);
        let is_same_holder = !expected.is_zero() && left >= expected / 2;
        self.longest = if is_same_holder { self.longest.max(left) } else { left };
        self.last = (left, now);
    }

    /// Returns how much longer a holder that `process` does not know may have the key.
    fn unknown_lease(&self, process: &Process, bound: &BoundClaim) -> Duration {
        process.unknown_lease(self.longest.max(bound.claim.ttl().as_duration()))
    }
}

impl Witness {
    pub(super) fn new(store: &Store, key: &LockKey) -> Self {
        Self(Mutex::new(store.sighting(key)))
    }

    pub(super) fn expected(&self, bound: &BoundClaim) -> Expected {
        let Some(sighting) = &*locked(&self.0) else { return Expected::Process(None) };
        let seen = locked(&sighting.seen);
        match seen.unknown_lease(&seen.process, bound) {
            left if seen.is_forgotten && !left.is_zero() => Expected::Holder(left),
            _ => Expected::Process(Some(Arc::clone(&seen.process))),
        }
    }

    /// Records the response to an attempt.
    pub(super) fn record(
        &self,
        bound: &BoundClaim,
        process: Option<Arc<Process>>,
        attempt: &Attempt,
    ) {
        let mut own = locked(&self.0);
        let left = match attempt {
            Attempt::Held(busy) => {
                let all = bound.store.sightings.as_ref().zip(process).filter(|_| own.is_none());
                if let Some((all, process)) = all {
                    *own = Some(all.get_or_insert(bound.claim.key(), &process));
                }
                busy.remaining.unwrap_or_default()
            }
            // This claim is now the holder that the other waiters must not forget.
            Attempt::Granted(_) => bound.claim.ttl().as_duration(),
            Attempt::Undone => return,
        };

        if let Some(sighting) = &*own {
            let mut seen = locked(&sighting.seen);
            seen.is_forgotten = false;
            seen.record_lease(left);
        }
        own.take_if(|_| matches!(attempt, Attempt::Granted(_)));
    }

    /// Keeps the sighting for the acquisition that may follow this one.
    pub(super) fn record_failure(&self) {
        let Some(sighting) = &*locked(&self.0) else { return };
        let Some(all) = sighting.all.upgrade() else { return };
        let now = Instant::now();
        let mut seen = locked(&sighting.seen);
        if seen.kept_at.is_none_or(|at| now - at >= KEEP_AFTER_FAILURE / 10) {
            seen.kept_at = Some(now);
            locked(&all.kept).push_back((now, Arc::clone(sighting)));
        }
    }

    /// Finds out whether a new server process knows the key's holder.
    pub(super) async fn move_to(&self, bound: &BoundClaim, process: Arc<Process>) -> Result<()> {
        let Some(sighting) = locked(&self.0).clone() else { return Ok(()) };
        let key = bound.claim.key();
        let left = locked(&sighting.seen).unknown_lease(&process, bound);
        let is_forgotten = !left.is_zero() && bound.store.inspect(key).await?.is_free();

        let mut seen = locked(&sighting.seen);
        if seen.process == process {
            return Ok(()); // another waiter has looked first
        }
        seen.process = process;
        seen.is_forgotten = is_forgotten;
        drop(seen);

        if is_forgotten {
            let message = format!(
                "the server has restarted, and may have forgotten the holder of `{key}`; waiting \
                 for {left:.0?}, until its lease must have ended"
            );
            warn("redis", &message);
        }
        Ok(())
    }
}
