//! The suite in virtual time: its runner, its schedules, a correct store, and every flawed one.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod factories;
mod runner;
mod schedules;
#[path = "../stores/mod.rs"]
pub mod stores;

use std::time::Duration;

use lock_core::Capability;
use lock_memory::MemoryProvider;
use lock_testkit::{Pace, Subject};
use stores::assert_passes;
use stores::unusual::{Habit, Unusual};

const PACE: Pace = Pace::Paused;

#[test]
fn the_reference_store_passes_every_case() {
    assert_passes("reference", || {
        let (store, other) = (MemoryProvider::new(), MemoryProvider::new());
        let expiring = store.clone();
        Subject::new(store.clone())
            .expects(Capability::KNOWN.iter().copied())
            .another(store)
            .neighbour(other)
            .expire_with(move |key| {
                expiring.expire_now(&key);
                async {}
            })
    });
}

/// A measured latency leads to such a unit, and a ttl is rounded up to whole milliseconds.
#[test]
fn a_unit_of_no_whole_milliseconds_fails_no_correct_store() {
    const UNIT: Duration = Duration::from_nanos(10_000_400_001);
    assert_passes("unit", || Unusual::subject(&[Habit::Unit(UNIT)]));
}
