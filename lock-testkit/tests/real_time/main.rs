//! Runs the conformance suite in real time, on correct stores. `cargo xtask` skips the mutants.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

#[path = "../stores/mod.rs"]
pub mod stores;

use std::time::Duration;

use lock_testkit::Pace;
use stores::assert_passes;
use stores::unusual::{self, Quirk};

const PACE: Pace = Pace::Real;

/// Reads the slow store's round-trip time from `UNUSUAL_LATENCY_MS`. The suite takes about a minute
/// at 60 ms, and ten minutes at 600 ms.
fn latency() -> Duration {
    let millis = std::env::var("UNUSUAL_LATENCY_MS").map_or(60, |text| text.parse().unwrap());
    Duration::from_millis(millis)
}

#[test]
fn a_slow_store_passes() {
    assert_passes("slow", || unusual::subject(&[Quirk::Slow(latency())]));
}

#[test]
fn clock_drift_of_one_percent_passes() {
    assert_passes("fast clock", || unusual::subject(&[Quirk::Drift(101)]));
    assert_passes("slow clock", || unusual::subject(&[Quirk::Drift(99)]));
}

#[test]
fn a_store_with_many_quirks_passes() {
    assert_passes("many", || {
        unusual::subject(&[
            Quirk::Slow(Duration::from_millis(20)),
            Quirk::Late(Duration::from_millis(500)),
            Quirk::Coarse(Duration::from_millis(100)),
            Quirk::NoRemainingTime,
            Quirk::TombstoneAlways,
        ])
    });
}
