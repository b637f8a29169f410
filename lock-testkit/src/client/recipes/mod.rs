//! Cases that run the recipes of `lock-recipes` on the store.
//!
//! Leases have the default TTL unless a case is about losing one, so that a loaded machine does not
//! end them.

pub(super) mod jobs;
pub(super) mod leaders;
pub(super) mod sets;

use std::time::Duration;

use lock_core::LockClient;
use lock_memory::Faults;

use super::store::{Store, ms, patient, ttl};

/// The unit of the waits in these cases.
const UNIT: Duration = ms(200);

/// Returns for how long jobs remember an occurrence: an hour, or as long as the store can.
pub(super) fn remember(locks: &LockClient) -> Duration {
    ttl(locks, Duration::from_hours(1))
}

/// Connects a client whose requests can be made to fail.
async fn faulty_client(store: &Store) -> (LockClient, Faults) {
    let faults = Faults::new();
    (patient(faults.around(store.provider().await)), faults)
}
