//! A paused leader, minutes of faults, and the cost of 10,000 held locks. Run them with
//! `--nocapture` to see their figures.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test fails by panicking, and these report measurements"
)]

mod contention;
mod holding;
#[path = "../support/mod.rs"]
mod support;
mod terms;
