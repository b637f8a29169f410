//! The full set of random schedules for the gauges, of which `cargo test` runs only a sample.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests fail by panicking and print diagnostics"
)]

#[path = "client/gauges.rs"]
mod gauges;

/// The number of random schedules.
const SCHEDULES: u64 = 300;
