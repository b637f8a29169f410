//! The checks when connecting, the advice in their errors, and the sweep of idle rows.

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

/// Expects that connecting fails, and returns the error.
async fn refused(config: PostgresConfig) -> Error {
    PostgresProvider::connect(config).await.expect_err("this should be refused")
}

#[tokio::test]
async fn w3_a_database_without_the_tables_is_refused() {
    let database = Database::create().await;
    let config = PostgresConfig::new(database.config());
    let refusal = refused(config.clone()).await;
    assert!(refusal.is_misconfigured() && refusal.to_string().contains("migrate=on"), "{refusal}");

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

#[tokio::test]
async fn w3_the_error_names_a_missing_privilege() {
    let database = Database::create().await;
    PostgresProvider::connect(PostgresConfig::new(database.config()).migrate(true)).await.unwrap();
    database.run("CREATE ROLE app LOGIN").await;
    let config = PostgresConfig::new(database.config().user("app").clone());
    let refusal = refused(config.clone()).await;
    assert!(refusal.is_denied() && refusal.to_string().contains("USAGE"), "{refusal}");

    database.run(&privileges("app", "locks")).await;
    database.run("REVOKE DELETE ON locks.tombstones FROM app").await;
    let refusal = refused(config.clone()).await;
    assert!(refusal.is_denied(), "{refusal}");
    assert!(refusal.to_string().contains("(tombstones: DELETE)"), "{refusal}");

    database.run(&privileges("app", "locks")).await;
    PostgresProvider::connect(config).await.unwrap();
}

#[tokio::test]
async fn w3_the_error_says_what_to_check_if_nothing_listens() {
    let reserved = Port::reserve();
    let mut server = Config::new();
    server.host("127.0.0.1").port(reserved.number()).user("app");
    let refusal = refused(PostgresConfig::new(server)).await;
    assert!(refusal.to_string().contains("check the host and port"), "{refusal}");
}

#[tokio::test]
async fn w3_a_pool_with_too_strict_an_isolation_level_is_refused() {
    let database = Database::create().await;
    let strict = "SET default_transaction_isolation = 'repeatable read'";
    database.run(&format!("ALTER DATABASE {} {strict}", database.name)).await;
    let manager = deadpool_postgres::Manager::new(database.config(), NO_TLS);
    let pool = deadpool_postgres::Pool::builder(manager).build().unwrap();
    let refusal = refused(PostgresConfig::pool(pool).migrate(true)).await;
    assert!(refusal.to_string().contains("ALTER ROLE"), "{refusal}");
    // The provider sets the level of its own sessions.
    PostgresProvider::connect(PostgresConfig::new(database.config()).migrate(true)).await.unwrap();
}

#[tokio::test]
async fn n1_an_address_to_listen_on_in_another_database_is_refused() {
    let database = Database::create().await;
    let mut other = database.config();
    other.dbname("postgres");
    let config = PostgresConfig::new(database.config()).migrate(true).listen(other);
    let refusal = refused(config).await;
    assert!(refusal.is_misconfigured() && refusal.to_string().contains("`postgres`"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn n1_an_address_to_listen_on_that_is_a_pooler_is_refused() {
    let database = Database::create().await;
    for settings in ["", "ignore_startup_parameters = extra_float_digits,options"] {
        let pooler = Pooler::with(&database.server, settings);
        let pooler = elsewhere(&database.config(), pooler.port);
        let config = PostgresConfig::new(database.config()).migrate(true).listen(pooler);
        let refusal = refused(config).await;
        assert!(refusal.is_misconfigured() && refusal.to_string().contains("pooler"), "{refusal}");
    }
    let nowhere = elsewhere(&database.config(), 1);
    let refusal = refused(PostgresConfig::new(database.config()).listen(nowhere)).await;
    assert!(refusal.is_unavailable() && refusal.to_string().contains("`listen`"), "{refusal}");
}

/// The pooler accepts the settings of a session and ignores them, and the server's own settings
/// look like them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn n1_a_pooler_that_ignores_settings_is_recognised() {
    let server = Server::with(&["fsync=off", "client_connection_check_interval=1s"]);
    let pooler = Pooler::with(&server, "ignore_startup_parameters = extra_float_digits,options");
    let config = PostgresConfig::new(elsewhere(&server.config(), pooler.port)).migrate(true);
    let provider = PostgresProvider::connect(config).await.unwrap();
    assert!(
        !LockClient::new(provider).capabilities().has(Capability::Queue),
        "nothing can listen there"
    );
}

/// Tokens keep growing when the row is gone and the clock is set back.
#[tokio::test]
async fn g5_f1_idle_rows_are_deleted_and_tokens_keep_growing() {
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
#[tokio::test]
async fn g5_a_large_number_of_idle_rows_is_deleted_step_by_step() {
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

/// Sets the clock of the locks back by an hour.
async fn set_clock_back(admin: &Client) {
    let now =
        "SELECT (extract(epoch FROM clock_timestamp() - interval '1 hour') * 1000000)::bigint";
    let replace =
        format!("CREATE OR REPLACE FUNCTION locks.now() RETURNS bigint LANGUAGE sql AS '{now}'");
    admin.batch_execute(&replace.replace("'1 hour'", "''1 hour''")).await.unwrap();
}

#[tokio::test]
async fn m3_a_waiter_blocks_nobody_once_its_client_has_gone() {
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

#[tokio::test]
async fn m3_a_waiter_keeps_its_place_if_its_client_reconnects() {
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
    let (first, _second, _third) = (listener(1).await, listener(2).await, listener(3).await);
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
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn m3_waiters_keep_their_places_where_idle_sessions_are_ended() {
    let server = Server::with(&["fsync=off", "idle_session_timeout=2s"]);
    let locks = patient(PostgresConfig::new(server.config()).migrate(true)).await;
    let guard = locks.lock("k").acquire().await.unwrap();
    let waiter = tokio::spawn(locks.lock("k").wait_forever().acquire());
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

/// Compiling a plan takes longer than a verb.
#[tokio::test]
async fn w2_the_server_compiles_no_statement_of_a_verb() {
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

/// Otherwise, whoever may create operators in `public` could run code with the privileges of the
/// user of the locks.
#[tokio::test]
async fn w3_the_functions_use_nothing_outside_the_system_catalogue() {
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
