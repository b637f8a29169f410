//! The conformance suite on a quorum of five memory stores, in virtual time.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "quorum/support.rs"]
mod support;

use lock_testkit::{Pace, conformance};

conformance!(quorum_of_5, Pace::Paused, || async {
    support::subject(5).pin_skips(include_str!("quorum/skips/quorum.txt"))
});
