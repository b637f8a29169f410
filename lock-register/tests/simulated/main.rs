//! The provider on simulated servers, in virtual time.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod api;
mod cleanup;
mod contention;
mod foreign;
mod http_time;
mod names;
mod queue;
mod reboots;
mod renewals;
mod server;
mod values;
mod watching;
