//! The suites and the behaviour that is specific to MariaDB and MySQL, on real servers.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod blocked;
mod conformance;
mod connecting;
mod duplicates;
mod failover;
mod fence;
mod full_server;
mod limits;
mod logins;
mod negotiation;
mod nowait;
mod queue;
mod rotation;
mod sessions;
#[path = "../support/subjects.rs"]
mod subjects;
#[path = "../support/mod.rs"]
mod support;
#[path = "../support/switchover.rs"]
mod switchover;
