//! The claims whose fencing token is not the same at every node.
//!
//! A node that grants late, or is repaired, may mint a larger token than the agreed one. It keeps
//! that token for as long as the lock is held. Only the campaign of the claim knows it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lock_core::backend::Claim;
use lock_core::{LockKey, OwnerToken};

use crate::voters::Voters;

type Name = (LockKey, OwnerToken);

/// Lets a batch find the campaign of such a claim. Other claims need no entry.
#[derive(Default)]
pub(crate) struct Uneven(Mutex<HashMap<Name, Arc<Voters>>>);

impl Uneven {
    fn all(&self) -> MutexGuard<'_, HashMap<Name, Arc<Voters>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a single renewal. It replaces what an earlier lock of that claim has left here.
    pub(crate) fn record_renewal(&self, voters: &Arc<Voters>) {
        if voters.campaign().is_uneven() {
            self.all().insert(name(&voters.claim), Arc::clone(voters));
        } else {
            self.remove(&voters.claim);
        }
    }

    /// Removes the entry of a claim. Another lock of that claim adds itself with its next renewal.
    pub(crate) fn remove(&self, claim: &Claim) {
        let mut all = self.all();
        if !all.is_empty() {
            all.remove(&name(claim));
        }
    }

    pub(crate) fn find(&self, claim: &Claim) -> Option<Arc<Voters>> {
        self.all().get(&name(claim)).cloned()
    }
}

fn name(claim: &Claim) -> Name {
    (claim.key().clone(), *claim.owner_token())
}
