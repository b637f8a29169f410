//! A seeded simulation of the client and the recipes. `README.md` explains how to use it.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "this crate is a test, and fails by panicking"
)]

mod campaign;
mod check;
mod generate;
mod history;
mod keys;
mod network;
mod process;
mod run;
mod scenario;
mod shrink;
mod stores;
mod workload;
mod world;

pub use campaign::{Campaign, explain};
pub use check::{Rule, Severity, Violation};
pub use run::{Outcome, run, trace};
pub use scenario::Scenario;
