//! Renewals that a node has not answered, although a majority has confirmed them (guarantee G1).
//!
//! The client considers such a renewal complete. If it reaches the node after one with a longer
//! TTL, it shortens the lease there, so that node cannot vouch for the longer TTL meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use lock_core::__private::locked;
use lock_core::Result;
use lock_core::backend::{Claim, Effect, Release, Ttl};
use lock_core::clock::{Clock, Moment};

/// Smaller maps are not pruned.
const PRUNE_THRESHOLD: usize = 1024;

/// An owner, a TTL and a node.
type Id = (u64, Ttl, usize);

#[derive(Clone, Default)]
pub(crate) struct Strays(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    entries: BTreeMap<Id, Entry>,
    prune_at: usize,
}

#[derive(Default)]
struct Entry {
    in_flight: u32,
    /// Until when a request that never got its response may still take effect.
    lost_until: Moment,
    is_confirmed: bool,
}

impl Entry {
    fn may_land(&self, now: Moment) -> bool {
        self.in_flight > 0 || now < self.lost_until
    }
}

/// One renewal on its way to one node. Dropping it leaves its outcome unknown.
pub(crate) struct Sent {
    strays: Strays,
    clock: Arc<dyn Clock>,
    id: Id,
    /// The shortest TTL among this renewal and those that may yet overtake it.
    pub(crate) vouches_for: Ttl,
    has_ended: bool,
}

impl Strays {
    /// Records a renewal. This cannot wait until its request is first polled, because the other
    /// nodes may have confirmed it by then.
    pub(crate) fn send(
        &self,
        claim: &Claim,
        ttl: Ttl,
        node: usize,
        clock: &Arc<dyn Clock>,
    ) -> Sent {
        let owner = owner(claim);
        let id = (owner, ttl, node);
        let now = clock.now();
        let State { entries, prune_at } = &mut *self.state();
        if entries.len() >= (*prune_at).max(PRUNE_THRESHOLD) {
            entries.retain(|_, entry| entry.may_land(now));
            *prune_at = entries.len() * 2;
        }
        let strays = shorter(entries, owner, ttl, now).filter(|id| id.2 == node);
        let vouches_for = strays.last().map_or(ttl, |id| id.1);
        entries.entry(id).or_default().in_flight += 1;
        Sent { strays: self.clone(), clock: Arc::clone(clock), id, vouches_for, has_ended: false }
    }

    /// Counts the nodes that cannot vouch for this TTL.
    pub(crate) fn count_doubtful_nodes(&self, claim: &Claim, ttl: Ttl, now: Moment) -> usize {
        let State { entries, .. } = &*self.state();
        let nodes: BTreeSet<_> = shorter(entries, owner(claim), ttl, now).map(|id| id.2).collect();
        nodes.len()
    }

    /// Records that the quorum reports a renewal as successful. The client itself allows for those
    /// that it reports as failed.
    pub(crate) fn confirm(&self, claim: &Claim, ttl: Ttl) {
        let owner = owner(claim);
        for (_, entry) in self.state().entries.range_mut((owner, ttl, 0)..=(owner, ttl, usize::MAX))
        {
            entry.is_confirmed = true;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.0)
    }
}

impl Sent {
    pub(crate) fn record<T>(&mut self, response: &Result<T>) {
        self.has_ended = !response.as_ref().is_err_and(|one| one.effect() != Effect::NotApplied);
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        let now = self.clock.now();
        let entries = &mut self.strays.state().entries;
        let Some(entry) = entries.get_mut(&self.id) else { return };
        entry.in_flight -= 1;
        if !self.has_ended {
            entry.lost_until = now.after(Release::TOMBSTONE);
        }
        if !entry.may_land(now) {
            entries.remove(&self.id);
        }
    }
}

/// Iterates over an owner's strays with a shorter TTL, from the longest to the shortest.
fn shorter(
    entries: &BTreeMap<Id, Entry>,
    owner: u64,
    ttl: Ttl,
    now: Moment,
) -> impl Iterator<Item = &Id> {
    let all = entries.range(..(owner, ttl, 0)).rev().take_while(move |(id, _)| id.0 == owner);
    all.filter(move |(_, one)| one.is_confirmed && one.may_land(now)).map(|(id, _)| id)
}

fn owner(claim: &Claim) -> u64 {
    claim.owner_token().fingerprint().as_u64()
}
