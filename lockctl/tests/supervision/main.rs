//! Process supervision: which processes end, when, and by which signal.
//!
//! `LOCK_TEST_LOCKCTL` selects another binary. The ignored tests are slow or need namespaces, and
//! run in `cargo xtask test supervision`.
//!
//! A script that waits for a signal ends with `exec`, because a process that `sh` is about to start
//! misses the signal.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod containers;
mod descendants;
mod helpers;
mod host;
mod leftovers;
mod limits;
mod service;
mod stress;
mod terminal;
