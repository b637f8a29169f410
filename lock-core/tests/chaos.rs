//! The full set of random schedules, of which `cargo test` runs only a sample.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests fail by panicking and print diagnostics"
)]

#[path = "behaviour/chaos.rs"]
mod chaos;
#[path = "behaviour/gauges.rs"]
mod gauges;

/// The number of random schedules. It takes 130 to catch a client that measures its lease from the
/// response instead of from before the request.
const SCHEDULES: u64 = 300;
