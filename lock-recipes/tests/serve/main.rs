//! `Job::serve` on the memory store, in virtual time.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod attempts;
mod catching_up;
mod records;
mod world;
#[cfg(feature = "cron")]
mod year;
