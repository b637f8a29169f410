//! The conformance suite and the client suite on MariaDB, without the queue.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

use lock_testkit::{client_conformance, conformance};

#[path = "support/subjects.rs"]
mod subjects;
mod support;

conformance!(mariadb_polling, || async {
    subjects::subject(false).await.pin_skips(include_str!("skips/polling.txt"))
});

client_conformance!(mariadb_polling_clients, subjects::client_subject(false));
