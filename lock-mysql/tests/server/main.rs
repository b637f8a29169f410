//! Behaviour that is specific to MariaDB and MySQL, tested against real servers.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod blocked;
mod connecting;
mod failover;
mod fence;
mod logins;
mod queue;
mod rotation;
mod sessions;
#[path = "../support/mod.rs"]
mod support;
#[path = "../support/switchover.rs"]
mod switchover;
