//! The claims that a node has left unconfirmed in a batch, perhaps after a majority had confirmed
//! them.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use lock_core::backend::Claim;
use lock_core::clock::Moment;
use lock_core::{LockKey, OwnerToken};

/// Each claim with the end of its lease. The next batch leaves it to its campaign, which repairs
/// the node.
#[derive(Default)]
pub(crate) struct Doubts(Mutex<HashMap<(LockKey, OwnerToken), Moment>>);

impl Doubts {
    pub(crate) fn add(&self, claim: &Claim, now: Moment) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A claim that is released has no next batch. These go before the map grows.
        if all.len() == all.capacity() {
            all.retain(|_, ends| now < *ends);
        }
        all.insert(
            (claim.key().clone(), *claim.owner_token()),
            now.after(claim.ttl().as_duration()),
        );
    }

    /// Removes a claim, and returns whether it was there.
    pub(crate) fn take(&self, claim: &Claim) -> bool {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        !all.is_empty() && all.remove(&(claim.key().clone(), *claim.owner_token())).is_some()
    }
}
