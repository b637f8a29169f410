//! Claims whose fencing token differs between nodes.
//!
//! A node that grants late or is repaired may issue a larger token than the agreed one, and keeps
//! it for as long as the lock is held. Only the claim's campaign knows about that token, and about
//! nodes on which the rollback of an earlier attempt may still arrive.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use lock_core::__private::locked;
use lock_core::backend::Claim;
use lock_core::{LockKey, OwnerToken};

use crate::coordinator::Coordinator;

type Name = (LockKey, OwnerToken);

/// Lets a batch renewal find the campaign of such a claim. Other claims have no entry.
#[derive(Default)]
pub(crate) struct Divergent(Mutex<HashMap<Name, Arc<Coordinator>>>);

impl Divergent {
    fn all(&self) -> MutexGuard<'_, HashMap<Name, Arc<Coordinator>>> {
        locked(&self.0)
    }

    /// Updates a claim's entry, replacing any left by an earlier lock for the same claim.
    pub(crate) fn record(&self, coordinator: &Arc<Coordinator>) {
        if coordinator.campaign().is_divergent() {
            self.all().insert(name(&coordinator.claim), Arc::clone(coordinator));
        } else {
            self.remove(&coordinator.claim);
        }
    }

    /// Removes a claim's entry. Any other lock for the same claim adds it back on its next renewal.
    pub(crate) fn remove(&self, claim: &Claim) {
        let mut all = self.all();
        if !all.is_empty() {
            all.remove(&name(claim));
        }
    }

    pub(crate) fn find(&self, claim: &Claim) -> Option<Arc<Coordinator>> {
        self.all().get(&name(claim)).cloned()
    }
}

fn name(claim: &Claim) -> Name {
    (claim.key().clone(), *claim.owner_token())
}
