//! Plausible bugs injected into the SQL, and the test that catches each one.

use crate::support::subject::with_mistake;
use crate::support::{Database, connect, until};
use lock_postgres::schema_sql;
use lock_testkit::{Pace, cases, check};

/// Replaces each right text in the SQL with its wrong one, and expects the case to fail.
fn is_caught(changes: &'static [(&str, &str)], by: &str) {
    let sql = schema_sql("cases").unwrap();
    for (right, _) in changes {
        assert!(sql.contains(right), "the SQL has changed, and lacks `{right}`");
    }
    let outcome = check("mistakes", Pace::default(), cases::named(by), || with_mistake(changes));
    assert!(outcome.is_err(), "{by} does not catch {changes:?}");
}

/// A pause between reading and writing a key makes the race certain.
#[test]
fn missing_key_lock_is_caught() {
    let changes = &[
        ("PERFORM pg_advisory_xact_lock(", "PERFORM abs("),
        ("k.changed := ", "PERFORM pg_sleep(0.02); k.changed := "),
    ];
    is_caught(changes, "m1_bm3_racing_readers_and_writers_never_get_in_together");
}

/// Declares tests: the name, the replaced text, its replacement, and the case that must fail.
macro_rules! caught {
    ($($(#[$meta:meta])* $test:ident: $right:literal => $wrong:literal by $case:ident;)*) => {
        $(
            #[test]
            $(#[$meta])*
            fn $test() {
                is_caught(&[($right, $wrong)], stringify!($case));
            }
        )*
    };
}

caught! {
    ignored_tombstone_is_caught: "RETURN EXISTS (" => "RETURN false AND EXISTS ("
        by u1_an_undone_owner_can_never_acquire;
}

/// Like `caught`, for the tests that only the part `mistakes` runs.
macro_rules! caught_later {
    ($($test:ident: $right:literal => $wrong:literal by $case:ident;)*) => {
        caught! {
            $(#[ignore = "`cargo xtask test mistakes` runs it"] $test: $right => $wrong by $case;)*
        }
    };
}

caught_later! {
    token_ignores_the_last: "greatest(k.fencing + 1, present," => "greatest(present,"
        by f1_q1_a_holder_raises_its_token;
    raise_is_forgotten: "k.fencing := greatest(k.fencing, fencing);" => "NULL;"
        by f1_q1_a_holder_raises_its_token;
    repeat_shortens_a_lease: "greatest(k.holders[place].ends, present + ttl)" => "present + ttl"
        by e2_granting_again_gives_the_whole_ttl_and_cuts_nothing;
    one_permit_too_many: "cardinality(holders) < mode AND" => "cardinality(holders) <= mode AND"
        by p1_no_more_permits_are_granted_than_the_limit;
    permit_beside_readers: "< mode AND holders[1].mode > 0" => "< mode AND holders[1].mode <> 0"
        by p4_readers_and_permits_wait_for_each_other;
    hand_over_to_an_undone_owner: "IF NOT undone THEN" => "IF true THEN"
        by u1_a_key_is_not_handed_over_to_an_undone_owner;
    batch_revives_a_lease: "FROM unnest(k.holders) h WHERE h.ends > present\n" => "FROM unnest(k.holders) h\n"
        by t3_t2_a_repeated_batch_adds_nothing_and_brings_nothing_back;
    batch_ignores_a_raised_token: "greatest(coalesce(k.fencing, (" => "greatest(coalesce(0, ("
        by t4_f1_a_batch_grants_above_a_raised_token;
    batch_releases_an_expired_lease: "(k.holder).mode = 0 AND (k.holder).ends > present" => "(k.holder).mode = 0"
        by t4_t1_a_batch_skips_the_release_of_an_expired_lease;
    batch_sees_only_the_first_reader: "WHEN cardinality(k.holders) > 1 AND" => "WHEN false AND"
        by t4_m2_a_batch_sees_a_reader_behind_an_expired_one;
    batch_overtakes_the_queue: "WHEN cardinality(k.waiters) > 0 THEN NULL" => "WHEN false THEN NULL"
        by t4_m3_a_batch_leaves_an_expired_key_to_the_queue;
    value_never_expires: "IF stored.ends > present THEN" => "IF true THEN"
        by v3_a_value_expires_after_its_ttl;
}

/// Acquires a key that another session has locked, as a slow operation would. Returns whether the
/// lease starts only after that session unlocks it.
async fn begins_after_the_wait(change: impl Fn(String) -> String) -> bool {
    let database = Database::create().await;
    let other = connect(&database.config()).await;
    let client = connect(&database.config()).await;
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
