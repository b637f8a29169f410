//! The suites and the behaviour that is specific to SQLite, on real files.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod clients;
mod conformance;
mod duplicates;
mod files;
mod lifecycle;
mod neighbours;
mod queue;
#[path = "../support/mod.rs"]
mod support;
