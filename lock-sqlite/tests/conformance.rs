//! The full conformance suite on a database file.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use lock_testkit::conformance;

mod support;

conformance!(sqlite, || async {
    support::subject(false).await.pin_skips(include_str!("skips/sqlite.txt"))
});
