//! The commands of `lockctl`, run as a user would. `LOCK_TEST_LOCKCTL` selects another binary.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod arguments;
mod config_files;
mod diagnoses;
mod locks;
mod migrate;
mod printing;
mod released;
mod run;
mod slow_links;
mod store_selection;
mod support;
mod token_files;
