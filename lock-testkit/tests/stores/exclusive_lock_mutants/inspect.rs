//! Inspection: describing a key's holder.

use lock_core::{Holder, OwnerFingerprint};

use super::backend::{BuggyLock, Lease, in_thirty_two_bits};
use super::bug::Bug;
use super::rows::trimmed;

impl BuggyLock {
    /// Returns the key's holder, if any.
    pub(crate) async fn holder(&self) -> Option<Holder> {
        let early = self.find_early(Bug::InspectReadsTwice).await;
        let tables = &mut *self.tables();
        let row = match self.shared.bug {
            Some(Bug::InspectTrimsTheKey) => trimmed(&self.row()),
            _ => self.row_unless(Bug::PrefixForgottenByInspect),
        };
        let ignores_expiry = self.has(Bug::InspectIgnoresExpiry);
        let found = early.unwrap_or_else(|| self.find(tables, &row, ignores_expiry));
        let lease = found.lease?;
        let metadata = match self.shared.bug {
            Some(Bug::MetadataKeysFolded | Bug::MetadataPerOwner) => self.metadata_row(lease.owner),
            _ => row.clone(),
        };
        let metadata = tables.metadata.get(&metadata).cloned().unwrap_or_default();
        let owner = match self.shared.bug {
            Some(Bug::InspectReportsTheCaller) => self.claim.owner_token().fingerprint(),
            Some(Bug::InspectHashesMetadata) => OwnerFingerprint::from_bytes(
                &[lease.owner.expose().as_bytes(), metadata.as_bytes()].concat(),
            ),
            _ => OwnerFingerprint::from_bytes(lease.owner.expose().as_bytes()),
        };
        let mut remaining = lease.expires_at.since(self.now());
        if self.has(Bug::InspectInThirtyTwoBits) {
            remaining = in_thirty_two_bits(remaining);
        }
        let holder = Holder::new(owner)
            .with_metadata(metadata)
            .with_remaining(remaining)
            .with_fencing(self.fencing(tables));
        match self.shared.bug {
            Some(Bug::InspectRenews) => {
                let expires_at = self.expires_at(self.claim.ttl());
                tables.leases.insert(row, Lease { expires_at, ..lease });
            }
            Some(Bug::InspectDeletes) => drop(tables.leases.remove(&row)),
            Some(Bug::InspectFindsNoHolder) => return None,
            _ => {}
        }
        Some(holder)
    }
}
