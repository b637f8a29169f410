//! The default tests. They share one binary so that they wait for their servers concurrently.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod batches;
mod clients;
mod coalescing;
mod conformance;
mod connecting;
mod contained;
mod credentials;
mod crowds;
mod deployments;
mod duplicates;
mod events;
mod factories;
mod failover;
mod fence;
mod full_server;
mod hand_overs;
mod long_transactions;
mod open_transactions;
mod outages;
mod planted_bugs;
mod quorum;
mod round_trips;
mod settings;
mod stopped;
#[path = "../support/mod.rs"]
mod support;
mod upgrade;
mod values;
