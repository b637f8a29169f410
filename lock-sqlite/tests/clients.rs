//! The client suite on a database file.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use lock_sqlite::SqliteProvider;
use lock_testkit::{ClientSubject, client_conformance};

client_conformance!(
    sqlite,
    ClientSubject::new(
        async || tempfile::tempdir().unwrap(),
        async |directory| SqliteProvider::open(directory.path().join("locks.db")).await,
    )
    .url_with(lock_sqlite::factory(), |directory| {
        format!("sqlite://{}/locks.db", directory.path().display())
    })
    // A file has no connections or sessions.
    .pin_skips(
        "a_blocked_key_delays_no_other_key
         calls_time_out_while_the_store_is_frozen
         distant_readers_keep_their_locks
         silent_connections_cost_no_lock
         the_first_request_after_a_disconnect_succeeds"
    )
);
