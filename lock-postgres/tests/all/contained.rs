//! Blocked rows, silent connections and demoted servers, with each source of connections.

use std::time::Duration;

use lock_core::backend::Claim;
use lock_core::{Backoff, LockKey, LockProvider as _};
use lock_harness::Proxy;
use lock_harness::postgres::Server;
use lock_postgres::{PostgresConfig, PostgresProvider};
use tokio::task::JoinSet;

use crate::support::subject::elsewhere;
use crate::support::{Admin as _, Database, connect, inspected, released, soon, unhurried, until};

/// Longer than any test takes.
const TTL: Duration = Duration::from_secs(600);

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_listener_is_replaced() {
    let database = Database::create().await;
    let direct = database.config();
    let proxy = Proxy::to(database.server.port);
    let config = PostgresConfig::new(direct.clone()).migrate(true);
    let holder = unhurried(config.clone()).await;
    let waiter = unhurried(config.listen(elsewhere(&direct, proxy.port))).await;
    let guard = holder.lock("k").ttl(TTL).acquire().await.unwrap();
    // The waiter polls too rarely to notice the release by itself.
    let waiting =
        tokio::spawn(waiter.lock("k").wait_forever().retry(Backoff::fixed(TTL)).acquire());
    until(async || inspected(&holder, "k").await.waiting() == Some(1)).await;
    proxy.blackhole();
    released(guard).await;
    released(soon(waiting).await.unwrap().unwrap()).await;
}

/// Callers give up on a blocked key much faster than the server ends their statements.
///
///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_acquisitions_of_one_key_do_not_fill_the_pool() {
    let database = Database::create().await;
    let mut server = database.config();
    server.application_name("impatient");
    let provider =
        PostgresProvider::connect(PostgresConfig::new(server).migrate(true)).await.unwrap();
    let operator = connect(&database.config()).await;
    let admin = connect(&database.config()).await;
    operator.batch_execute("BEGIN; SELECT locks.open_key('k', NULL)").await.unwrap();
    let blocked = "SELECT FROM pg_stat_activity
                   WHERE application_name = 'impatient' AND wait_event_type = 'Lock'";
    let mut attempts = 0;
    let mut most = 0;
    until(async || {
        let lock = provider.lock(Claim::mint("k", TTL).unwrap());
        tokio::time::timeout(Duration::from_millis(30), lock.try_acquire()).await.unwrap_err();
        most = most.max(admin.query(blocked, &[]).await.unwrap().len());
        attempts += 1;
        attempts >= 40 && most > 0
    })
    .await;
    assert!(most <= 2, "{most} sessions were waiting for one key");
    // The server ends them although the key is still blocked and the provider is still connected.
    until(async || admin.query(blocked, &[]).await.unwrap().is_empty()).await;
}

/// The address leads to a standby after the provider has checked the server.
///
///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_from_a_standby_are_rejected() {
    let primary = Server::start();
    let proxy = Proxy::to(primary.port);
    let locks =
        unhurried(PostgresConfig::new(elsewhere(&primary.config(), proxy.port)).migrate(true))
            .await;
    assert!(locks.info().has_current_reads());
    let standby = primary.standby();
    let guard = locks.lock("k").ttl(TTL).acquire().await.unwrap();
    proxy.redirect(standby.port);
    proxy.cut();
    for error in [
        locks.inspect("k").await.unwrap_err(),
        locks.list("none").next_page().await.unwrap_err(),
        locks.revoke("none", guard.fencing_token().unwrap()).await.unwrap_err(),
    ] {
        assert!(error.is_unavailable() && error.to_string().contains("standby"), "{error:#}");
    }
    proxy.redirect(primary.port);
    assert!(!locks.inspect("k").await.unwrap().is_free());
    released(guard).await;
}

/// Returns a provider whose table has `idle` unused keys and these held ones.
async fn with_keys(database: &Database, idle: u32, held: &[&str]) -> PostgresProvider {
    let config = PostgresConfig::new(database.config()).migrate(true);
    let provider = PostgresProvider::connect(config).await.unwrap();
    let rows = format!("SELECT 'ü' || n, 1, '{{}}', '{{}}', 0 FROM generate_series(1, {idle}) n");
    database.run(&format!("INSERT INTO locks.keys {rows}")).await;
    let acquire = |key| {
        let lock = provider.lock(Claim::mint(key, TTL).unwrap());
        async move { lock.try_acquire().await.unwrap() }
    };
    held.iter().copied().map(acquire).collect::<JoinSet<_>>().join_all().await;
    provider
}

#[tokio::test]
async fn listing_a_non_ascii_prefix_stops_after_its_keys() {
    let database = Database::create().await;
    let provider = with_keys(&database, 3_000, &["e", "é1", "ê"]).await;
    let list = provider.as_list().unwrap();
    let first = list.list("é", None).await.unwrap();
    let keys: Vec<_> = first.held.into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, [LockKey::new("é1").unwrap()]);
    assert_eq!(list.list("é", first.next.as_deref()).await.unwrap().next, None);
}

#[tokio::test]
async fn listing_does_not_inspect_idle_keys() {
    let database = Database::create().await;
    let provider = with_keys(&database, 500, &["held"]).await;
    let counting = "
        CREATE SEQUENCE locks.calls;
        ALTER FUNCTION locks.inspect RENAME TO original;
        CREATE FUNCTION locks.inspect(name text) RETURNS TABLE (
            owner text, mode int, fencing bigint, remaining bigint, note bytea, live bigint,
            waiting bigint
        ) LANGUAGE sql STABLE AS $$ SELECT nextval('locks.calls'); SELECT * FROM locks.original(name) $$";
    database.run(counting).await;
    assert_eq!(provider.as_list().unwrap().list("", None).await.unwrap().held.len(), 1);
    let admin = connect(&database.config()).await;
    let calls: i64 =
        admin.query_one("SELECT last_value FROM locks.calls", &[]).await.unwrap().get(0);
    assert!(calls <= 2, "`inspect` was called {calls} times for one held key");
}

/// Covers I2.
#[tokio::test]
async fn damaged_row_does_not_stop_a_listing() {
    let database = crate::support::Database::create().await;
    let config = lock_postgres::PostgresConfig::new(database.config()).migrate(true);
    let locks = crate::support::unhurried(config).await;
    let _guard = locks.lock("sound").acquire().await.unwrap();
    let damage = "
        INSERT INTO locks.keys SELECT key, 1,
            ARRAY[('owner', mode, NULL, 1, locks.now() + 3600e6, note)::locks.holder], '{}', 0
        FROM (VALUES ('mode', -7, ''::bytea), ('note', 0, NULL), (E'key\\n', 0, '')) v (key, mode, note)";
    database.run(damage).await;
    let page = locks.list("").next_page().await.unwrap().unwrap();
    assert_eq!(Vec::from_iter(page.iter().map(|(key, _)| key.as_str())), ["sound"]);
}
