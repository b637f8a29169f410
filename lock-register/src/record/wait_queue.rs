//! The queue of waiters that is stored in a key's record (guarantee M3).
//!
//! Every attempt, release and revocation first drops the places that have expired. It then grants
//! the key to the waiters at the head that fit, as an ordinary lease that lasts for one
//! confirmation window. Nobody passes a queued waiter. Each grant that lapses halves the window,
//! and drops all places of that process.
//!
//! A record cannot tell that a process has died, so places expire, and a newcomer discards a queue
//! that has not reacted to the end of a lease. Dead waiters would otherwise make single attempts on
//! an idle key fail. The queue is also emptied when the store's clock restarts. Joining it is itself
//! a compare-and-swap race, so a distant client occasionally misses a round.

use std::time::Duration;

use lock_core::Result;
use lock_core::backend::{Claim, Mode, Signal};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::contract::limits::Limits;
use crate::contract::time::{Time, micros};
use crate::record::lease::{Kind, Lease};

/// The most places in a queue. Every write carries all of them, so further waiters stay outside
/// until there is room.
const MAX_PLACES: usize = 128;

/// With this many places, the waiters' own requests are much of the load on a key.
pub(crate) const CROWD: usize = 16;

/// The share of a record's size limit that allows one place. A place grows by up to 48 bytes when
/// it becomes a lease, and a release that serves them all can only count on a sixteenth of the
/// limit.
const BYTES_PER_PLACE: usize = 48 * 16;

/// How long a place lasts unless its waiter's process extends it. Otherwise, a line of dead waiters
/// would cost a confirmation window each, however long ago they died.
const PLACE_TTL: Duration = Duration::from_secs(60);

/// The same where writes are cheap. Until its place expires, a dead writer keeps new readers out,
/// because its turn does not come while the key has others.
const SHORT_PLACE_TTL: Duration = Duration::from_secs(12);

/// How long the waiters have to react to the end of a lease. That takes a poll and an attempt, and
/// the request timeout allows the attempt two seconds.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(3);

/// After this many grants in a row have lapsed, the queue is discarded and live waiters join again.
const MAX_LAPSES: u32 = 4;

/// Returns how many places a queue can have in a store with these limits.
pub(crate) fn max_places(limits: Limits) -> usize {
    (limits.record() / BYTES_PER_PLACE).clamp(1, MAX_PLACES)
}

/// Returns how long a place lasts in a store with these limits, unless it is extended.
pub(crate) fn place_ttl(limits: Limits) -> Duration {
    if limits.has_cheap_requests() { SHORT_PLACE_TTL } else { PLACE_TTL }
}

/// The waiters of a key, in arrival order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct WaitQueue {
    /// The era of the places. It can differ from the era of a stored record, which the release of
    /// 2026-12-25 changed without touching the queue.
    era: String,
    places: Vec<Place>,
    /// How many grants have lapsed since the last one that was confirmed.
    lapses: u32,
    #[serde(flatten)]
    unknown_fields: Map<String, Value>,
}

/// One waiter. Its metadata is left out to save space, and arrives with the confirmation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) owner: String,
    mode: Kind,
    ttl: u64,
    pub(crate) ends: u64,
    /// A random number that identifies the waiter's provider.
    client: u32,
    #[serde(flatten)]
    unknown_fields: Map<String, Value>,
}

impl Place {
    pub(crate) fn mode(&self) -> Mode {
        self.mode.into()
    }

    /// Returns when the waiter took this place, or last extended it.
    pub(crate) fn last_seen(&self, limits: Limits, time: &Time) -> u64 {
        // Versions up to 0.2 store long places on every store.
        let is_long = self.ends > time.expiry(micros(place_ttl(limits)));
        let ttl = if is_long { PLACE_TTL } else { place_ttl(limits) };
        self.ends.saturating_sub(micros(ttl + time.error()))
    }
}

impl WaitQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(crate) fn places(&self) -> &[Place] {
        &self.places
    }

    pub(crate) fn contains(&self, owner: &str) -> bool {
        self.places.iter().any(|place| place.owner == owner)
    }

    pub(crate) fn clear(&mut self) {
        self.places.clear();
    }

    /// Removes the places that have expired or belong to an owner with a tombstone.
    ///
    /// `lapsed` are the clients that failed to confirm a grant. They are probably dead, so their
    /// other waiters are removed too.
    pub(crate) fn advance(
        &mut self,
        lapsed: &[u32],
        is_undone: impl Fn(&str) -> bool,
        time: &Time,
    ) {
        self.lapses = self.lapses.saturating_add((!lapsed.is_empty()).into());
        if self.era != time.era() || self.lapses >= MAX_LAPSES {
            self.places.clear();
        }
        let now = micros(time.lease());
        self.places.retain(|place| {
            now < place.ends && !lapsed.contains(&place.client) && !is_undone(&place.owner)
        });
        if self.places.is_empty() {
            self.lapses = 0;
        }
    }

    /// Adds a claim at the back, unless it has a place or the queue is full. Returns whether it
    /// did.
    pub(crate) fn join(
        &mut self,
        claim: &Claim,
        client: u32,
        limits: Limits,
        time: &Time,
    ) -> Result<bool> {
        let owner = claim.owner_token().expose();
        if self.places.len() >= max_places(limits) || self.contains(owner) {
            return Ok(false);
        }
        time.era().clone_into(&mut self.era);
        self.places.push(Place {
            owner: owner.to_owned(),
            mode: claim.mode().try_into()?,
            ttl: micros(claim.ttl().as_duration()),
            ends: time.expiry(micros(place_ttl(limits))),
            client,
            unknown_fields: Map::new(),
        });
        Ok(true)
    }

    pub(crate) fn leave(&mut self, owner: &str) {
        self.places.retain(|place| place.owner != owner);
    }

    /// Extends the places of these owners, and returns whether any of them has one.
    pub(crate) fn extend(
        &mut self,
        is_waiting: impl Fn(&str) -> bool,
        limits: Limits,
        time: &Time,
    ) -> bool {
        let mut is_extended = false;
        for place in self.places.iter_mut().filter(|place| is_waiting(&place.owner)) {
            place.ends = time.expiry(micros(place_ttl(limits)));
            is_extended = true;
        }
        is_extended
    }

    /// Removes the head of the queue, which must not be empty, and returns a lease for it that
    /// lasts for one confirmation window. Each lapse halves the window.
    pub(crate) fn offer(&mut self, time: &Time) -> Lease {
        let Place { owner, mode, ttl, client, .. } = self.places.remove(0);
        let window = ttl.min(micros(Signal::CONFIRM_WINDOW) >> self.lapses.min(MAX_LAPSES));
        let mut lease = Lease::new(owner, mode, window, time.nominal_expiry(window));
        lease.offered = Some(client);
        lease
    }

    /// Restores the full window, because a waiter has confirmed its grant.
    pub(crate) fn record_confirmation(&mut self) {
        self.lapses = 0;
    }
}
