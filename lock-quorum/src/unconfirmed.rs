//! Claims that a node failed to confirm in a batch renewal, possibly after a majority already had.

use std::collections::HashMap;
use std::sync::Mutex;

use lock_core::__private::locked;
use lock_core::backend::Claim;
use lock_core::clock::Moment;
use lock_core::{LockKey, OwnerToken};

/// Maps each claim to its lease expiry. The next batch defers these claims to their campaigns,
/// which repair the node.
#[derive(Default)]
pub(crate) struct Unconfirmed(Mutex<HashMap<(LockKey, OwnerToken), Moment>>);

impl Unconfirmed {
    pub(crate) fn add(&self, claim: &Claim, now: Moment) {
        let mut all = locked(&self.0);
        // A released claim has no next batch to remove it, so purge expired entries before growing
        // the map.
        if all.len() == all.capacity() {
            all.retain(|_, ends| now < *ends);
        }
        all.insert(
            (claim.key().clone(), *claim.owner_token()),
            now.after(claim.ttl().as_duration()),
        );
    }

    /// Removes a claim and returns whether it was present.
    pub(crate) fn take(&self, claim: &Claim) -> bool {
        let mut all = locked(&self.0);
        !all.is_empty() && all.remove(&(claim.key().clone(), *claim.owner_token())).is_some()
    }
}
