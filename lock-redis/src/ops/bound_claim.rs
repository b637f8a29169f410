//! A claim bound to its store, from which keys and script calls are built.

use std::sync::Arc;

use lock_core::backend::{Claim, Mode};

use super::reply::value;
use super::store::Store;
use crate::keys::Keys;
use crate::net::call::{Call, Script};
use crate::wait::subscriber::Subscriber;
use crate::wait::waiters::{Place, WaiterId, letter};

pub(super) struct BoundClaim {
    pub(super) store: Arc<Store>,
    pub(super) claim: Claim,
}

impl BoundClaim {
    /// Whether the claim is for a shared lock or a permit.
    pub(super) fn is_joint(&self) -> bool {
        self.claim.mode() != Mode::Exclusive
    }

    /// Builds a call with the keys that the joint scripts expect.
    pub(super) fn joint_call<'a>(&self, script: &'a Script) -> Call<'a> {
        let keys = self.keys();
        let [lock, fence, tombstone, queue] = keys.for_grant();
        let [ends, records] = &keys.for_holders();
        Call::new(script, [lock, fence, tombstone, queue, ends, records])
    }

    /// Like [`joint_call`](Self::joint_call), with one extra key.
    pub(super) fn joint_call_about<'a>(&self, script: &'a Script, more: &str) -> Call<'a> {
        let keys = self.keys();
        let [lock, fence, tombstone, queue] = keys.for_grant();
        let [ends, records] = &keys.for_holders();
        Call::new(script, [lock, fence, tombstone, queue, ends, records, more])
    }

    /// Returns the queue entry this owner may have, or `""` if it has never tried to join the
    /// queue.
    pub(super) fn queue_entry(&self, takes: Option<Place>) -> String {
        let entry = |subscriber: &Subscriber| {
            let place = takes.or_else(|| subscriber.waiter_state(&self.claim)?.place)?;
            Some(subscriber.queue_entry(&self.claim, place, &self.keys()))
        };
        self.store.subscriber.as_ref().and_then(entry).unwrap_or_default()
    }

    pub(super) fn keys(&self) -> Keys {
        Keys::new(&self.store.prefix, self.claim.key(), self.claim.owner_token())
    }

    pub(super) fn owner(&self) -> &str {
        self.claim.owner_token().expose()
    }

    pub(super) fn waiter(&self) -> WaiterId {
        WaiterId::new(&self.claim)
    }

    /// Builds the call that acquires the key.
    ///
    /// If `takes` is set, a rejected claim joins the queue. `joint` selects the script for readers
    /// and permits, which is needed if the claim is one or if such holders have the key.
    pub(super) fn acquisition(
        &self,
        joint: bool,
        keys: &Keys,
        takes: Option<Place>,
        floor: u64,
    ) -> Call<'_> {
        match joint {
            true => self.joint_acquisition(keys, takes, floor),
            false => self.exclusive_acquisition(keys, takes, floor),
        }
    }

    /// Returns the key that reveals a loss of data: a quorum node's mark, or this provider's note.
    pub(super) fn restart_key(&self, keys: &Keys) -> Option<String> {
        match &self.store.node_mark {
            Some((mark, _)) => Some(mark.clone()),
            None => self.store.sightings.as_ref().map(|all| all.note_key(keys)),
        }
    }

    fn exclusive_acquisition(&self, keys: &Keys, takes: Option<Place>, floor: u64) -> Call<'_> {
        let Store { scripts, node_mark, subscriber, .. } = &*self.store;
        let [lock, fence, tombstone, queue] = keys.for_grant();
        let mut call = match &self.restart_key(keys) {
            None => Call::new(&scripts.acquire, [lock, fence, tombstone, queue]),
            Some(more) => Call::new(&scripts.acquire, [lock, fence, tombstone, queue, more]),
        };

        call.arg(value(&self.claim)).arg(self.claim.ttl().as_millis()).arg(floor);
        if let Some((_, time)) = node_mark {
            call.arg(time.as_millis()).name_process();
        } else if let Some(subscriber) = subscriber {
            let place = takes.or_else(|| subscriber.waiter_state(&self.claim)?.place);
            if let Some(place) = place {
                let text = subscriber.queue_entry(&self.claim, place, keys);
                call.arg(text).arg(u8::from(takes.is_some()));
            }
        }
        call
    }

    fn joint_acquisition(&self, keys: &Keys, takes: Option<Place>, floor: u64) -> Call<'_> {
        let Self { store, claim, .. } = self;
        let script = &store.scripts.joint_acquire;
        let mut call = match &self.restart_key(keys) {
            None => self.joint_call(script),
            Some(more) => self.joint_call_about(script, more),
        };

        call.arg(value(claim)).arg(claim.ttl().as_millis()).arg(floor);
        call.arg(self.queue_entry(takes)).arg(u8::from(takes.is_some()));
        call.arg(letter(claim.mode()));
        match claim.mode().limit() {
            Some(limit) => call.arg(limit.get()),
            None => call.arg("-"),
        };
        if let Some((_, time)) = &store.node_mark {
            call.arg(time.as_millis()).name_process();
        }
        call
    }
}
