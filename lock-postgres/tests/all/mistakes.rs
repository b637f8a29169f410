//! Plausible bugs injected into the SQL, and the test that catches each one.

use crate::support::subject::with_mistake;
use crate::support::{Database, connect, until};
use lock_postgres::schema_sql;
use lock_testkit::{Pace, cases, check};

/// Replaces `right` with `wrong` in the SQL, and expects the case to fail.
fn is_caught(right: &'static str, wrong: &'static str, by: &str) {
    let case = cases::named(by);
    let outcome = check("mistakes", Pace::default(), case, move || with_mistake(right, wrong));
    assert!(outcome.is_err(), "{by} does not catch `{wrong}`");
}

/// Declares tests: the name, the replaced text, its replacement, and the case that must fail.
macro_rules! caught {
    ($($test:ident: $right:literal => $wrong:literal by $case:ident;)*) => {
        $(
            #[test]
            fn $test() {
                is_caught($right, $wrong, stringify!($case));
            }
        )*
    };
}

caught! {
    missing_key_lock_is_caught: "PERFORM pg_advisory_xact_lock(" => "PERFORM abs("
        by m1_bm3_racing_readers_and_writers_never_get_in_together;
    ignored_tombstone_is_caught: "RETURN EXISTS (" => "RETURN false AND EXISTS ("
        by u1_an_undone_owner_can_never_acquire;
}

/// Acquires a key that another session has locked, as a slow operation would. Returns whether the
/// lease starts only after that session unlocks it.
async fn begins_after_the_wait(change: impl Fn(String) -> String) -> bool {
    let database = Database::create().await;
    let (other, client) = (connect(&database.config()).await, connect(&database.config()).await);
    other.batch_execute(&change(schema_sql("locks").unwrap())).await.unwrap();
    let lock =
        "SELECT pg_advisory_lock(hashtextextended('k', 'locks.keys'::regclass::oid::bigint))";
    other.batch_execute(lock).await.unwrap();
    let acquire = "SELECT locks.acquire(locks.now() + 60000000, 'k', 'me', 0, 10000000, '', NULL,
                                        NULL, NULL, NULL)";
    let acquired = tokio::spawn(async move { client.batch_execute(acquire).await });
    let waits = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database()
                                AND wait_event_type = 'Lock')";
    until(async || other.query_one(waits, &[]).await.unwrap().get(0)).await;
    let unlock = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
                         pg_advisory_unlock_all()::text";
    let unlocked: i64 = other.query_one(unlock, &[]).await.unwrap().get(0);
    acquired.await.unwrap().unwrap();
    let began = "SELECT (holders[1]).ends - 10000000 FROM locks.keys";
    other.query_one(began, &[]).await.unwrap().get::<_, i64>(0) >= unlocked
}

/// Covers T1.
#[tokio::test]
async fn lease_starts_after_the_wait_for_another_operation() {
    assert!(begins_after_the_wait(|sql| sql).await);
    let frozen = |sql: String| sql.replace("clock_timestamp()", "statement_timestamp()");
    assert!(!begins_after_the_wait(frozen).await, "the test misses a frozen clock");
}
