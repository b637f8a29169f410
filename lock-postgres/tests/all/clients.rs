//! The client suite, with a database for each case.

use lock_postgres::{PostgresConfig, PostgresProvider};
use lock_testkit::{ClientSubject, client_conformance};

use crate::support::Database;

/// Terminates the database's other sessions, and waits until they have ended.
const CUT: &str = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
                   WHERE datname = current_database() AND pid <> pg_backend_pid()";

client_conformance!(
    postgres,
    ClientSubject::new(Database::create, async |database| {
        PostgresProvider::connect(PostgresConfig::new(database.config()).migrate(true)).await
    })
    .cut_with(async |database| database.run(CUT).await)
    .url_with(lock_postgres::factory(), |database| {
        format!("postgres://postgres@127.0.0.1:{}/{}", database.server.port, database.name)
    })
    .pin_skips(
        "a_blocked_key_delays_no_other_key
         calls_time_out_while_the_store_is_frozen
         distant_readers_keep_their_locks
         silent_connections_cost_no_lock"
    )
);
