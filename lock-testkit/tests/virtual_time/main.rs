//! Runs the suite in virtual time on unusual stores, and on the mutants' stores with no bug
//! injected.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod combinations;
#[path = "../stores/mod.rs"]
pub mod stores;
mod unusual_stores;

use lock_testkit::Pace;
use stores::{assert_passes, blind_mutants, exclusive_lock_mutants, shared_lock_mutants};

const PACE: Pace = Pace::Paused;

#[test]
fn unmutated_exclusive_lock_store_passes() {
    assert_passes("exclusive", || exclusive_lock_mutants::subject(None));
}

#[test]
fn unmutated_shared_lock_store_passes() {
    assert_passes("shared", || shared_lock_mutants::subject(None));
}

#[test]
fn unmutated_blind_stores_pass() {
    assert_passes("blind", || blind_mutants::subject(None));
    assert_passes("blind, shared", || blind_mutants::shared::subject(None));
}
