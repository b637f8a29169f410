//! The lock and client suites on a single Redis server, with its stored format and its cost in
//! commands. `cargo xtask test` runs some of these tests, so the binary must stay quick to compile.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod clients;
mod commands;
mod conformance;
#[path = "../support/mod.rs"]
mod support;
mod wire;
