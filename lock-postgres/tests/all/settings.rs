//! The startup checks, the advice in their errors, and the sweep of idle rows.

use std::time::Duration;

use crate::support::subject::elsewhere;
use crate::support::{
    Admin as _, Database, NO_TLS, connect, inspected, patient, privileges, released, soon, until,
};
use lock_core::{Capability, Error, Fairness, LockClient};
use lock_harness::Port;
use lock_harness::postgres::{Pooler, Server};
use lock_postgres::tokio_postgres::{Client, Config};
use lock_postgres::{PostgresConfig, PostgresProvider, deadpool_postgres, schema_sql};

/// Expects connecting to fail, and returns the error.
async fn rejected(config: PostgresConfig) -> Error {
    PostgresProvider::connect(config).await.expect_err("connecting should fail")
}

/// Covers W3.
#[tokio::test]
async fn database_without_the_schema_is_rejected() {
    let database = Database::create().await;
    let config = PostgresConfig::new(database.config());
    let error = rejected(config.clone()).await;
    assert!(error.is_misconfigured() && error.to_string().contains("migrate=on"), "{error}");

    // Clients may start at the same time.
    let starting =
        [(); 8].map(|()| tokio::spawn(PostgresProvider::connect(config.clone().migrate(true))));
    for started in starting {
        started.await.unwrap().expect("one of them migrates, and the others wait for it");
    }
    PostgresProvider::connect(config.clone()).await.unwrap();
    database.run(&schema_sql("elsewhere").unwrap()).await;
    PostgresProvider::connect(config.schema("elsewhere")).await.unwrap();
}

/// Covers W3.
#[tokio::test]
async fn error_names_the_missing_privilege() {
    let database = Database::create().await;
    PostgresProvider::connect(PostgresConfig::new(database.config()).migrate(true)).await.unwrap();
    database.run("CREATE ROLE app LOGIN").await;
    let config = PostgresConfig::new(database.config().user("app").clone());
    let error = rejected(config.clone()).await;
    assert!(error.is_denied() && error.to_string().contains("USAGE"), "{error}");

    database.run(&privileges("app", "locks")).await;
    database.run("REVOKE DELETE ON locks.tombstones FROM app").await;
    let error = rejected(config.clone()).await;
    assert!(error.is_denied(), "{error}");
    assert!(error.to_string().contains("(tombstones: DELETE)"), "{error}");

    database.run(&privileges("app", "locks")).await;
    PostgresProvider::connect(config).await.unwrap();
}

/// Covers W3.
#[tokio::test]
async fn refused_connection_says_what_to_check() {
    let reserved = Port::reserve();
    let mut server = Config::new();
    server.host("127.0.0.1").port(reserved.number()).user("app");
    let error = rejected(PostgresConfig::new(server)).await;
    assert!(error.to_string().contains("check the host and port"), "{error}");
}

/// Covers W3.
#[tokio::test]
async fn pool_with_a_stricter_isolation_level_is_rejected() {
    let database = Database::create().await;
    let strict = "SET default_transaction_isolation = 'repeatable read'";
    database.run(&format!("ALTER DATABASE {} {strict}", database.name)).await;
    let manager = deadpool_postgres::Manager::new(database.config(), NO_TLS);
    let pool = deadpool_postgres::Pool::builder(manager).build().unwrap();
    let error = rejected(PostgresConfig::pool(pool).migrate(true)).await;
    assert!(error.to_string().contains("ALTER ROLE"), "{error}");
    // The provider sets the level of its own sessions.
    PostgresProvider::connect(PostgresConfig::new(database.config()).migrate(true)).await.unwrap();
}

/// Covers N1.
#[tokio::test]
async fn listen_address_of_another_database_is_rejected() {
    let database = Database::create().await;
    let mut other = database.config();
    other.dbname("postgres");
    let config = PostgresConfig::new(database.config()).migrate(true).listen(other);
    let error = rejected(config).await;
    assert!(error.is_misconfigured() && error.to_string().contains("`postgres`"), "{error}");
}

/// Covers N1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listen_address_of_a_pooler_is_rejected() {
    let database = Database::create().await;
    for settings in ["", "ignore_startup_parameters = extra_float_digits,options"] {
        let pooler = Pooler::with(&database.server, settings);
        let pooler = elsewhere(&database.config(), pooler.port);
        let config = PostgresConfig::new(database.config()).migrate(true).listen(pooler);
        let error = rejected(config).await;
        assert!(error.is_misconfigured() && error.to_string().contains("pooler"), "{error}");
    }
    let nowhere = elsewhere(&database.config(), 1);
    let error = rejected(PostgresConfig::new(database.config()).listen(nowhere)).await;
    assert!(error.is_unavailable() && error.to_string().contains("`listen`"), "{error}");
}

/// The pooler silently drops the session settings, and the server's defaults resemble them.
///
/// Covers N1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pooler_that_ignores_settings_is_detected() {
    let server = Server::with(&["fsync=off", "client_connection_check_interval=1s"]);
    let pooler = Pooler::with(&server, "ignore_startup_parameters = extra_float_digits,options");
    let config = PostgresConfig::new(elsewhere(&server.config(), pooler.port)).migrate(true);
    let provider = PostgresProvider::connect(config).await.unwrap();
    assert!(
        !LockClient::new(provider).capabilities().has(Capability::Queue),
        "nothing can listen there"
    );
}

/// This holds even if the clock is set back after the row is deleted.
///
/// Covers G5, F1.
#[tokio::test]
async fn tokens_keep_increasing_after_idle_rows_are_deleted() {
    let database = Database::create().await;
    let config = PostgresConfig::new(database.config()).migrate(true);
    let locks = LockClient::new(PostgresProvider::connect(config).await.unwrap());
    let first = locks.lock("idle").acquire().await.unwrap();
    let token = first.fencing_token();
    first.release().await.unwrap();
    let held = locks.lock("held").acquire().await.unwrap();
    let admin = connect(&database.config()).await;
    let keys = async || {
        let rows = admin.query("SELECT key FROM locks.keys ORDER BY key", &[]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect::<Vec<String>>()
    };
    admin.execute("SELECT locks.sweep(60000000)", &[]).await.unwrap();
    assert_eq!(keys().await, ["held", "idle"], "both were used within the last minute");
    // The first release started a sweep in the background, and there is only one at a time.
    until(async || {
        admin.execute("SELECT locks.sweep(0)", &[]).await.unwrap();
        keys().await == ["held"]
    })
    .await;
    set_clock_back(&admin).await;
    let second = locks.lock("idle").acquire().await.unwrap();
    assert!(second.fencing_token() > token, "{:?} after {token:?}", second.fencing_token());
    second.release().await.unwrap();
    held.release().await.unwrap();
}

/// Requests for a key wait while its row is being deleted, so each sweep deletes a limited number.
///
/// Covers G5.
#[tokio::test]
async fn idle_rows_are_deleted_in_batches() {
    let database = Database::create().await;
    let config = PostgresConfig::new(database.config()).migrate(true).idle_ttl(Duration::ZERO);
    let locks = LockClient::new(PostgresProvider::connect(config).await.unwrap());
    let admin = connect(&database.config()).await;
    let fill =
        "INSERT INTO locks.keys SELECT 'k' || n, 1, '{}', '{}', 1 FROM generate_series(1, 25000) n";
    admin.batch_execute(fill).await.unwrap();
    let more = admin.query_one("SELECT locks.sweep(0)", &[]).await.unwrap();
    assert!(more.get::<_, bool>(0));
    let left = async || {
        let count = "SELECT count(*) FROM locks.keys WHERE key <> 'last'";
        admin.query_one(count, &[]).await.unwrap().get::<_, i64>(0)
    };
    assert_eq!(left().await, 15_000);
    locks.lock("last").acquire().await.unwrap().release().await.unwrap(); // this starts a sweep
    until(async || left().await == 0).await;
}

/// A short program exits before a sweep in the background could finish, so none is started here.
#[tokio::test]
async fn idle_rows_are_deleted_by_some_connects_but_not_by_all() {
    let database = Database::create().await;
    let admin = connect(&database.config()).await;
    admin.batch_execute(&schema_sql("locks").unwrap()).await.unwrap();
    let fill = "INSERT INTO locks.keys VALUES ('k', 1, '{}', '{}', 1) ON CONFLICT DO NOTHING";
    let connect_sweeps = async || {
        admin.batch_execute(fill).await.unwrap();
        PostgresProvider::connect(PostgresConfig::new(database.config())).await.unwrap();
        admin.query("SELECT FROM locks.keys", &[]).await.unwrap().is_empty()
    };
    until(async || connect_sweeps().await).await;
    until(async || !connect_sweeps().await).await;
}

#[tokio::test]
async fn idle_rows_are_deleted_although_all_tables_are_published() {
    let database = Database::create().await;
    let admin = connect(&database.config()).await;
    admin.batch_execute(&schema_sql("locks").unwrap()).await.unwrap();
    admin.batch_execute("CREATE PUBLICATION everything FOR ALL TABLES").await.unwrap();
    admin.batch_execute("INSERT INTO locks.keys VALUES ('k', 1, '{}', '{}', 1)").await.unwrap();
    admin.batch_execute("SELECT locks.sweep(0)").await.unwrap();
    assert!(admin.query("SELECT FROM locks.keys", &[]).await.unwrap().is_empty());
}

/// Sets the schema's clock back by an hour.
async fn set_clock_back(admin: &Client) {
    let now =
        "SELECT (extract(epoch FROM clock_timestamp() - interval '1 hour') * 1000000)::bigint";
    let replace =
        format!("CREATE OR REPLACE FUNCTION locks.now() RETURNS bigint LANGUAGE sql AS '{now}'");
    admin.batch_execute(&replace.replace("'1 hour'", "''1 hour''")).await.unwrap();
}

/// Covers M3.
#[tokio::test]
async fn disconnected_waiter_does_not_block_others() {
    let database = Database::create().await;
    let locks = patient(PostgresConfig::new(database.config()).migrate(true)).await;
    let reader = locks.lock("k").shared().acquire().await.unwrap();
    let listener = connect(&database.config()).await;
    listener.batch_execute("SELECT pg_advisory_lock(7)").await.unwrap();
    let writer = "SELECT locks.acquire(locks.now() + 9000000, 'k', 'gone', 0, 1000000, '', NULL, true, 7, 1)";
    database.run(writer).await;
    assert!(locks.lock("k").shared().try_acquire().await.unwrap_err().is_contended());
    drop(listener);
    until(async || locks.lock("k").shared().try_acquire().await.is_ok()).await;
    released(reader).await;
}

/// Covers M3.
#[tokio::test]
async fn waiter_keeps_its_place_across_a_reconnect() {
    let database = Database::create().await;
    let locks = patient(PostgresConfig::new(database.config()).migrate(true)).await;
    let guard = locks.lock("k").acquire().await.unwrap();
    let listener = async |number: i64| {
        let listener = connect(&database.config()).await;
        listener.batch_execute(&format!("SELECT pg_advisory_lock({number})")).await.unwrap();
        listener
    };
    let wait = async |owner, listener| {
        let arguments = format!("'k', '{owner}', 0, 1000000, '', NULL, true, {listener}, 1");
        database.run(&format!("SELECT locks.acquire(locks.now() + 9000000, {arguments})")).await;
    };
    let first = listener(1).await;
    let _second = listener(2).await;
    let _third = listener(3).await;
    wait("first", 1).await;
    wait("second", 2).await;
    drop(first);
    let admin = connect(&database.config()).await;
    let gone = "SELECT count(*) = 2 FROM pg_locks JOIN pg_database d ON d.oid = database
                WHERE datname = current_database() AND locktype = 'advisory'
                AND mode = 'ExclusiveLock'";
    until(async || admin.query_one(gone, &[]).await.unwrap().get(0)).await;
    wait("first", 3).await;
    released(guard).await;
    let holder = "SELECT (holders[1]).owner FROM locks.keys";
    assert_eq!(admin.query_one(holder, &[]).await.unwrap().get::<_, &str>(0), "first");
}

/// The server ends idle sessions, but not those that listen for waiters.
///
/// Covers M3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listener_survives_idle_session_timeout() {
    let server = Server::with(&["fsync=off", "idle_session_timeout=2s"]);
    let locks = patient(PostgresConfig::new(server.config()).migrate(true)).await;
    // Nothing renews these locks, and their expiry is not under test.
    let lock = || locks.lock("k").ttl(Duration::from_hours(1));
    let guard = lock().acquire().await.unwrap();
    let waiter = tokio::spawn(lock().wait_forever().acquire());
    until(async || inspected(&locks, "k").await.waiting() == Some(1)).await;
    let listens = "SELECT pid FROM pg_stat_activity WHERE query LIKE '%LISTEN locks_%' AND pid <> pg_backend_pid()";
    let listener = async || {
        let row = connect(&server.config()).await.query_one(listens, &[]).await.unwrap();
        row.get::<_, i32>(0)
    };
    let before = listener().await;
    tokio::time::sleep(Duration::from_secs(3)).await; // more than the server's limit
    assert_eq!(listener().await, before);
    released(guard).await;
    released(soon(waiter).await.unwrap().unwrap()).await;
}

/// JIT compilation takes longer than the request itself.
///
/// Covers W2.
#[tokio::test]
async fn requests_do_not_trigger_jit() {
    let server = Server::with(&[
        "fsync=off",
        "session_preload_libraries=auto_explain",
        "auto_explain.log_min_duration=0",
        "auto_explain.log_nested_statements=on",
    ]);
    let locks = patient(PostgresConfig::new(server.config()).migrate(true)).await;
    released(locks.lock("new").acquire().await.unwrap()).await;
    let plans = server.log();
    assert!(plans.contains("Scan on swept"), "the plans should be in the log: {plans}");
    assert!(!plans.contains("JIT:"), "{plans}");
}

/// Otherwise, anyone who can create operators in `public` could run code as the lock user.
///
/// Covers W3.
#[tokio::test]
async fn functions_use_only_the_system_catalog() {
    let database = Database::create().await;
    let locks = patient(PostgresConfig::new(database.config()).migrate(true)).await;
    let trap = "AS $$ BEGIN RAISE 'foreign code runs'; END $$ LANGUAGE plpgsql";
    database
        .run(&format!(
            "CREATE FUNCTION multiply(numeric, int) RETURNS numeric {trap};
             CREATE OPERATOR * (FUNCTION = multiply, LEFTARG = numeric, RIGHTARG = int);
             CREATE FUNCTION concatenate(text, bigint) RETURNS text {trap};
             CREATE OPERATOR || (FUNCTION = concatenate, LEFTARG = text, RIGHTARG = bigint);
             CREATE FUNCTION sign(int) RETURNS int {trap}"
        ))
        .await;
    let guard = locks.lock("k").acquire().await.unwrap();
    let waiter = tokio::spawn(locks.lock("k").fairness(Fairness::Fifo).acquire());
    until(async || inspected(&locks, "k").await.waiting() == Some(1)).await;
    guard.renew().await.unwrap();
    released(guard).await;
    released(soon(waiter).await.unwrap().unwrap()).await;
}
