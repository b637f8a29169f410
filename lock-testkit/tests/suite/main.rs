//! Tests the suite itself in virtual time: the runner, the random schedules, correct stores and
//! every mutant.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod disconnects;
mod documented_lock;
mod factories;
mod output;
mod registers;
mod reruns;
mod runner;
mod runtimes;
mod schedules;
mod setup;
#[path = "../stores/mod.rs"]
pub mod stores;

use std::time::Duration;

use lock_core::Capability;
use lock_memory::MemoryProvider;
use lock_testkit::{Outcome, Pace, Subject, check};
use stores::assert_passes;
use stores::unusual::{self, Hook, Quirk};

const PACE: Pace = Pace::Paused;

#[test]
fn the_reference_store_passes_every_case() {
    assert_passes("reference", || {
        let store = MemoryProvider::new();
        let other = MemoryProvider::new();
        let expiring = store.clone();
        Subject::new(store.clone())
            .expects(Capability::EVERY.iter().copied())
            .another(store)
            .neighbour(other)
            .expire_with(move |key| {
                expiring.expire_now(&key);
                async {}
            })
    });
}

/// Measured latencies produce such units, whereas TTLs are rounded up to whole milliseconds.
#[test]
fn correct_store_passes_with_a_fractional_millisecond_unit() {
    const UNIT: Duration = Duration::from_nanos(10_000_400_001);
    assert_passes("unit", || unusual::subject(&[Quirk::Unit(UNIT)]));
}

fn assert_case_passes(name: &str, quirks: &'static [Quirk]) {
    let subject = move || async move { unusual::subject(quirks) };
    assert_eq!(check("correct", PACE, stores::case(name), subject).unwrap(), Outcome::Shown);
}

#[test]
fn schedules_do_not_enqueue_on_a_store_without_a_queue() {
    const QUIRKS: &[Quirk] = &[Quirk::Lacks(Capability::Queue), Quirk::Has(Hook::Cut)];
    assert_case_passes("random_schedules_match_the_model", QUIRKS);
}

#[test]
fn correct_store_passes_with_a_unit_of_five_round_trips() {
    const QUIRKS: &[Quirk] =
        &[Quirk::Slow(Duration::from_millis(600)), Quirk::Unit(Duration::from_secs(3))];
    for _ in 0..20 {
        assert_case_passes("m3_100_waiters_are_served_in_the_order_of_arrival", QUIRKS);
        assert_case_passes("g4_bw5_nothing_is_sent_after_a_release", QUIRKS);
    }
}
