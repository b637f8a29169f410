//! The client suite on a database file.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use lock_testkit::client_conformance;

mod support;

client_conformance!(sqlite, support::client_subject(false));
