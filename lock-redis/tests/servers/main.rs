//! Tests of `lock-redis` against real servers. They share one binary so that their waits overlap.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod bad_input;
mod batches;
mod clients;
mod cluster;
mod coalescing;
mod connecting;
mod connections;
mod cut_replies;
mod duplicates;
mod examine;
mod factories;
mod frozen;
mod full_server;
mod hops;
mod joint;
mod migration;
mod nameless;
mod outages;
mod partial_outages;
mod planned_failover;
mod redlock;
mod redlock_batches;
mod replicas;
mod restarts;
mod rotation;
mod sentinel;
mod sentinel_events;
mod smoke;
#[path = "../support/mod.rs"]
mod support;
mod values;
mod waiting;
mod warnings;
