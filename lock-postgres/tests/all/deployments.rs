//! Deployments that differ only slightly from the conformance suite's.

use std::time::Duration;

use lock_core::{Backoff, Capability, LockClient};
use lock_postgres::{PostgresConfig, deadpool_postgres};

use crate::support::{Database, NO_TLS, inspected, patient, released, soon, unhurried, until};

/// Longer than any test takes.
const TTL: Duration = Duration::from_secs(300);

/// Hands a key from one client to a waiting one. A long `backoff` rules out polling, so that only
/// a notification can wake the waiter.
async fn wait_in_turn(locks: &LockClient, others: &LockClient, backoff: Duration) {
    let guard = locks.lock("k").ttl(TTL).acquire().await.unwrap();
    let first = guard.fencing_token();
    let acquire = others.lock("k").retry(Backoff::fixed(backoff)).wait_forever();
    let waiter = tokio::spawn(acquire.acquire());
    if others.capabilities().has(Capability::Queue) {
        until(async || inspected(locks, "k").await.waiting() == Some(1)).await;
    }
    guard.renew().await.unwrap();
    assert!(!waiter.is_finished(), "the waiter got a key that is held");
    released(guard).await;
    let next = soon(waiter).await.unwrap().unwrap();
    assert!(next.fencing_token() > first);
    released(next).await;
}

/// Covers N1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_poll_on_the_applications_pool() {
    let database = Database::create().await;
    let manager = deadpool_postgres::Manager::new(database.config(), NO_TLS);
    let pool = deadpool_postgres::Pool::builder(manager).max_size(2).build().unwrap();
    let config = PostgresConfig::pool(pool).migrate(true);
    let locks = patient(config.clone()).await;
    let others = patient(config).await;
    assert!(!locks.capabilities().has(Capability::Hints), "nothing can listen there");
    assert!(!locks.info().has_current_reads(), "a connection may still be in a transaction");
    wait_in_turn(&locks, &others, Duration::from_millis(20)).await;
}

/// The provider sets the isolation level of its sessions, so the default does not matter.
///
/// Covers E1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_where_serializable_is_the_default() {
    let database = Database::create().await;
    let strict = format!(
        "ALTER DATABASE {} SET default_transaction_isolation = 'serializable'",
        database.name
    );
    database.run(&strict).await;
    let config = PostgresConfig::new(database.config()).migrate(true);
    let locks = unhurried(config.clone()).await;
    let others = unhurried(config).await;
    wait_in_turn(&locks, &others, TTL).await;
    // Under that level, one of two concurrent requests for a key would fail.
    let mut attempts = tokio::task::JoinSet::new();
    for client in [&locks, &others].repeat(8) {
        attempts.spawn(client.lock("k").try_acquire());
    }
    while let Some(attempt) = attempts.join_next().await {
        let error = attempt.unwrap().err();
        assert!(error.as_ref().is_none_or(lock_core::Error::is_contended), "{error:?}");
    }
}

/// The listening connection uses TLS too.
///
/// Covers N1.
#[cfg(feature = "tls")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_wakes_a_waiter_over_tls() {
    use lock_harness::postgres::Server;
    use lock_harness::{Tls, ca};

    use crate::support::{Admin as _, connect};

    let server = Server::tls(Tls::ANY, &[]);
    let mut config = server.config();
    config.ssl_mode(lock_postgres::tokio_postgres::config::SslMode::Require);
    let config = PostgresConfig::new(config).ca(ca()).migrate(true);
    let locks = unhurried(config.clone()).await;
    let others = unhurried(config).await;
    wait_in_turn(&locks, &others, TTL).await;
    let admin = connect(&server.config()).await;
    let plain = "SELECT count(*) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid)
                 WHERE NOT ssl AND backend_type = 'client backend' AND pid <> pg_backend_pid()";
    assert_eq!(admin.query_one(plain, &[]).await.unwrap().get::<_, i64>(0), 0);
}
