//! The provider on a simulated server, in virtual time.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cleanup;
mod contention;
mod reboots;
mod renewals;
mod server;
mod values;
