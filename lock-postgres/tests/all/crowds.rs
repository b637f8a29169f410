//! Keys with many readers or waiters, whose rows are not cleaned up by every request.

use lock_postgres::schema_sql;

use crate::support::{Database, connect};

/// `fill` writes the row of the key `k`, as if a request had just cleaned it up. The readers are
/// named by their position, and those in `expired` have expired since.
const HELPERS: &str = "
    CREATE FUNCTION fill(readers int, expired int[], waiters locks.waiter[] DEFAULT '{}')
    RETURNS void LANGUAGE sql AS $$
        DELETE FROM locks.keys;
        INSERT INTO locks.keys VALUES ('k', readers, ARRAY(
            SELECT (n, -1, NULL, n, CASE WHEN n = ANY (expired) THEN 1 ELSE 4e18 END, '')::locks.holder
            FROM generate_series(1, readers) n
        ), waiters, locks.now())
    $$;
    CREATE FUNCTION ask(me text, mode int) RETURNS text LANGUAGE sql AS $$
        SELECT answer FROM locks.acquire(NULL, 'k', me, mode, 3600000000, '', NULL, NULL, NULL, NULL)
    $$;
    CREATE FUNCTION writer(me text, listener int) RETURNS locks.waiter LANGUAGE sql AS $$
        SELECT me, 0, 3600000000, ''::bytea, true, listener, 0
    $$";

/// Runs PL/pgSQL statements while the listener 1 is connected, and no other.
async fn check(statements: &str) {
    let database = Database::create().await;
    database.run(&format!("{}; {HELPERS}", schema_sql("locks").unwrap())).await;
    let listener = connect(&database.config()).await;
    listener.batch_execute("SELECT pg_advisory_lock(1)").await.unwrap();
    // A new session is slow, so the second round is more likely to fit into one second.
    database.run(&format!("DO $$ BEGIN FOR n IN 1..2 LOOP {statements} END LOOP; END $$")).await;
}

#[tokio::test]
async fn expired_reader_among_live_ones_has_lost_its_lock() {
    check(
        "PERFORM fill(4, '{2, 4}');
         ASSERT (locks.renew(NULL, 'k', '2', -1, 1000000, NULL)).fencing IS NULL;
         ASSERT (locks.renew(NULL, 'k', '4', -1, 1000000, NULL)).fencing IS NULL;
         ASSERT NOT (locks.release(NULL, 'k', '2', -1)).held;
         ASSERT (locks.release(NULL, 'k', '3', -1)).held;
         ASSERT ARRAY(SELECT owner FROM locks.inspect('k')) = '{1}';",
    )
    .await;
}

#[tokio::test]
async fn expired_readers_keep_no_claim_out() {
    check(
        "PERFORM fill(1024, '{500}');
         ASSERT ask('reader', -1) = 'granted';
         ASSERT ask('one too many', -1) = 'held';

         PERFORM fill(3, '{2, 3}');
         ASSERT ask('writer', 0) = 'held';
         PERFORM locks.release(NULL, 'k', '1', -1);
         ASSERT ask('writer', 0) = 'granted';

         PERFORM fill(3, '{2, 3}', ARRAY[writer('queued', 1)]);
         PERFORM locks.release(NULL, 'k', '1', -1);
         ASSERT (SELECT owner FROM locks.inspect('k')) = 'queued';",
    )
    .await;
}

#[tokio::test]
async fn disconnected_waiters_keep_no_claim_out() {
    check(
        "PERFORM fill(1, '{}', ARRAY[writer('gone', 2), writer('live', 1)]);
         PERFORM locks.release(NULL, 'k', '1', -1);
         ASSERT (SELECT owner FROM locks.inspect('k')) = 'live';

         PERFORM fill(1, '{}', ARRAY[writer('gone', 2)]);
         ASSERT ask('reader', -1) = 'granted';",
    )
    .await;
}

#[tokio::test]
async fn later_request_removes_expired_readers_and_disconnected_waiters() {
    check(
        "PERFORM fill(3, '{2}');
         UPDATE locks.keys SET changed = changed - 1000000;
         PERFORM locks.renew(NULL, 'k', '1', -1, 3600000000, NULL);
         ASSERT (SELECT cardinality(holders) FROM locks.keys) = 2;

         PERFORM fill(1, '{}', ARRAY[writer('live', 1), writer('gone', 2)]);
         UPDATE locks.keys SET changed = changed - 1000000;
         PERFORM locks.renew(NULL, 'k', '1', -1, 3600000000, NULL);
         ASSERT (SELECT cardinality(waiters) FROM locks.keys) = 1;",
    )
    .await;
}

#[tokio::test]
async fn large_row_uses_the_fastest_compression_that_the_server_has() {
    check(
        "SET LOCAL default_toast_compression = pglz;
         PERFORM fill(500, '{}'), ask('reader', -1);
         ASSERT (SELECT pg_column_compression(holders) FROM locks.keys) = (
             SELECT CASE WHEN 'lz4' = ANY (enumvals) THEN 'lz4' ELSE 'pglz' END
             FROM pg_settings WHERE name = 'default_toast_compression'
         );",
    )
    .await;
}
