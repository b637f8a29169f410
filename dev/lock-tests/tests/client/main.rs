//! Tests of the client's guarantees, in virtual time and without a server.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests fail by panicking and print diagnostics"
)]

mod batches;
mod blocked_runtimes;
mod blocking;
mod coalescing;
mod configuration;
mod connections;
mod containment;
mod credentials;
mod deferred;
mod engine;
mod examine;
mod foreign_lockers;
mod full_semaphores;
mod gauges;
mod held_already;
mod late_renewals;
mod observer;
mod options;
mod own_keys;
mod pace;
mod permits;
mod real_time;
mod recipes;
mod registry;
mod regressions;
mod request_limit;
mod run;
mod slow_stores;
mod tickets;
mod turns;
mod until_free;
mod values;

/// How long a client's renewal timer outlives its last lock.
const TIMER_IDLES: std::time::Duration = std::time::Duration::from_secs(1);

/// The number of random schedules. `tests/gauges.rs` runs more.
const SCHEDULES: u64 = 40;
