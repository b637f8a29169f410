//! Client behaviour that the conformance suite cannot test: object safety, manual clocks, races
//! that need many iterations, and signals from a store-side queue.

mod leases;
mod outages;
mod traits;
mod undo;
mod waiting;

use std::time::Duration;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}
