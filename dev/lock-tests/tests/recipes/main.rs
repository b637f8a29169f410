//! The recipes on the memory store, in virtual time.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod closures;
mod exits;
mod failed_work;
mod holders;
mod interruptions;
mod large_sets;
mod named_occurrences;
mod nesting;
mod permits;
mod regressions;
mod repeatability;
mod responses;
mod serve;
mod shutdown;
mod single_runs;
mod tasks;
mod unfinished_work;
mod virtual_time;
