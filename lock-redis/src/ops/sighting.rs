//! Keeps waiters from taking a key whose holder the server has forgotten.
//!
//! A server that restarts without its data finds every key free, while their holders carry on until
//! their next renewal. It cannot tell that this has happened, but a waiter can: one process refused
//! it, and the next one does not [know that lease](super::recall). The waiter then treats the key as
//! held for one TTL from the start of that process, by which time any earlier lease has ended.
//!
//! A provider's waiters on one key share what they have seen, because only the first of them sends
//! attempts, and because a waiter changes its owner token during an outage.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use lock_core::__private::{locked, warn};
use lock_core::backend::{Attempt, Busy, Claim, Grant};
use lock_core::{LockKey, Result};

use super::bound_claim::BoundClaim;
use super::recall::{Holder, Lease, Recalled, Verdict};
use super::store::Store;
use crate::keys::Keys;
use crate::net::identity::Process;

/// How long a sighting outlives a failed attempt. A candidate for leader starts a new acquisition
/// whenever an outage has ended the last one.
const KEEP_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// The keys that a provider's waiters have found held.
pub(crate) struct Sightings {
    /// Distinguishes this provider's notes from those of others.
    name: String,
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
    /// The holder, unless it is known to be gone.
    holder: Option<Holder>,
    /// Set until that process has shown that it knows the holder.
    doubt: Option<Doubt>,
    /// The most time that the current holder's lease has had left.
    longest: Duration,
    /// How much it had left at the last attempt, and when that was.
    last: (Duration, Instant),
    /// When the sighting was last added to [`Sightings::kept`].
    kept_at: Option<Instant>,
}

#[derive(Default)]
struct Doubt {
    /// The last [`Verdict::Shortened`].
    shortened: Option<u64>,
    is_reported: bool,
}

/// What an attempt depends on.
pub(super) enum Expected {
    /// It may be sent, but only to this process if there is one.
    Process(Option<Arc<Process>>),
    /// A forgotten holder may have the key.
    Holder(Busy),
}

/// One claim's share in its key's sighting.
pub(super) struct Witness(Mutex<Option<Arc<Sighting>>>);

impl Store {
    pub(super) fn sighting(&self, key: &LockKey) -> Option<Arc<Sighting>> {
        let all = self.sightings.as_ref().filter(|all| all.count.load(Ordering::Relaxed) > 0)?;
        all.drop_expired();
        locked(&all.keys).get(key)?.upgrade()
    }

    /// Records that one of this provider's claims is now the holder that waiters must not forget.
    pub(super) fn record_grant(&self, claim: &Claim, grant: &Grant) {
        let Some(sighting) = self.sighting(claim.key()) else { return };
        let mut seen = locked(&sighting.seen);
        seen.holder = grant.fencing.map(|token| Holder::own(claim, token, seen.holder));
        seen.record_lease(claim.ttl().as_duration());
    }

    /// Records that a claim has finished with its key, whether or not the server will learn that.
    pub(super) fn record_end(&self, claim: &Claim) {
        let Some(sighting) = self.sighting(claim.key()) else { return };
        let owner = claim.owner_token().fingerprint();
        locked(&sighting.seen).holder.take_if(|holder| holder.owner == Some(owner));
    }
}

impl Default for Sightings {
    fn default() -> Self {
        Self {
            name: format!("{:016x}", RandomState::new().hash_one(())),
            keys: Mutex::default(),
            count: AtomicUsize::new(0),
            kept: Mutex::default(),
        }
    }
}

impl Sightings {
    pub(super) fn note_key(&self, keys: &Keys) -> String {
        keys.note(&self.name)
    }

    fn get_or_insert(self: &Arc<Self>, key: &LockKey, process: &Arc<Process>) -> Arc<Sighting> {
        let mut keys = locked(&self.keys);
        if let Some(sighting) = keys.get(key).and_then(Weak::upgrade) {
            return sighting;
        }

        let seen = Mutex::new(Seen {
            process: Arc::clone(process),
            holder: None,
            doubt: None,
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

    /// Returns the TTL that other holders are taken to have.
    fn ttl(&self, claim: &Claim) -> Duration {
        self.longest.max(claim.ttl().as_duration())
    }

    /// Returns how much longer a holder that the process may not know can have the key.
    fn delay(&mut self, claim: &Claim) -> Option<Duration> {
        self.doubt.as_ref()?;
        let left = self.process.unknown_lease(self.ttl(claim));
        self.doubt.take_if(|_| left.is_zero() || self.holder.is_none());
        self.doubt.as_ref().map(|_| left)
    }

    /// Ends the doubt if the process knows the holder. Returns whether a new delay begins.
    fn record_recalled(&mut self, found: &Recalled, claim: &Claim) -> bool {
        let ttl = self.ttl(claim);
        let Some((doubt, holder)) = self.doubt.as_mut().zip(self.holder) else { return false };
        match holder.judge(found, ttl, doubt.shortened) {
            Verdict::Known => self.doubt = None,
            Verdict::Shortened(ends) => doubt.shortened = Some(ends),
            Verdict::Unknown => {}
        }
        self.doubt.as_mut().is_some_and(|doubt| !std::mem::replace(&mut doubt.is_reported, true))
    }
}

impl Witness {
    pub(super) fn new(store: &Store, key: &LockKey) -> Self {
        Self(Mutex::new(store.sighting(key)))
    }

    /// Returns the key's sighting, which may be younger than this claim.
    fn sighting(&self, bound: &BoundClaim) -> Option<Arc<Sighting>> {
        let mut own = locked(&self.0);
        if own.is_none() {
            *own = bound.store.sighting(bound.claim.key());
        }
        own.clone()
    }

    /// Returns what the next attempt depends on. After a restart, that takes a request.
    pub(super) async fn expected(&self, bound: &BoundClaim) -> Result<Expected> {
        let Some(sighting) = self.sighting(bound) else { return Ok(Expected::Process(None)) };
        let claim = &bound.claim;
        loop {
            let process = {
                let mut seen = locked(&sighting.seen);
                let process = Arc::clone(&seen.process);
                if seen.delay(claim).is_none() {
                    return Ok(Expected::Process(Some(process)));
                }
                process
            };

            let found = match Box::pin(bound.recall(&process)).await? {
                Ok(found) => found,
                Err(stranger) => {
                    self.move_to(stranger);
                    continue;
                }
            };
            let mut seen = locked(&sighting.seen);
            let is_news = seen.process == process && seen.record_recalled(&found, claim);
            let Some(left) = seen.delay(claim) else { continue };
            drop(seen);

            if is_news {
                let key = claim.key();
                let message = format!(
                    "the server has restarted, and may have forgotten the holder of `{key}`; \
                     waiting for up to {left:.0?}, until its lease must have ended"
                );
                warn("redis", &message);
            }
            let mut busy = Busy::new(left);
            busy.restarted = true;
            return Ok(Expected::Holder(busy));
        }
    }

    /// Records the response to an attempt, and the lease that a refusal has noted.
    pub(super) fn record(
        &self,
        bound: &BoundClaim,
        process: Option<Arc<Process>>,
        attempt: &Attempt,
        noted: Option<Lease>,
    ) {
        let mut own = locked(&self.0);
        match attempt {
            Attempt::Held(busy) => {
                let Some((all, process)) = bound.store.sightings.as_ref().zip(process) else {
                    return;
                };
                let key = bound.claim.key();
                let sighting = own.get_or_insert_with(|| all.get_or_insert(key, &process));
                let mut seen = locked(&sighting.seen);
                // The first attempts of two claims may have reached different processes.
                if seen.process == process && seen.doubt.is_none() {
                    seen.holder = noted.map(|lease| Holder::noted(lease, seen.holder));
                    seen.record_lease(busy.remaining.unwrap_or_default());
                }
            }
            Attempt::Granted(grant) => {
                *own = None;
                bound.store.record_grant(&bound.claim, grant);
            }
            Attempt::Undone => {}
        }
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

    /// Records that the connection leads to a new server process.
    pub(super) fn move_to(&self, process: Arc<Process>) {
        let Some(sighting) = &*locked(&self.0) else { return };
        let mut seen = locked(&sighting.seen);
        if seen.process != process {
            seen.process = process;
            seen.doubt = Some(Doubt::default());
        }
    }
}
