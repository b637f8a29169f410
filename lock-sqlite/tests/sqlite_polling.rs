//! The conformance suite and the client suite, without the queue.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use lock_testkit::{client_conformance, conformance};

mod support;

conformance!(sqlite_polling, || async {
    support::subject(false).await.pin_skips(include_str!("skips/polling.txt"))
});

client_conformance!(sqlite_polling_clients, support::client_subject(false));
