//! A server that accepts no further connection.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use lock_core::LockProvider as _;
use lock_harness::mysql::Server;
use lock_harness::wait_until;
use lock_mysql::MysqlConfig;
use lock_mysql::mysql_async::Pool;
use lock_mysql::mysql_async::prelude::Queryable as _;
use lock_testkit::internals::full_server::{
    assert_blocked_runtime_gives_up_its_connection, assert_calls_take_turns,
    assert_renewal_waits_for_the_pool, client,
};

use crate::sessions::{pool_without_reset, status};
use crate::support::{Connect as _, claim, grant, provider};

const TIMEOUT: Duration = Duration::from_secs(180);

/// Starts a server on which the user can have only one connection at a time.
async fn server_for_one_connection() -> Server {
    let server = Server::start();
    provider(server.config()).await;
    server.run("ALTER USER app WITH MAX_USER_CONNECTIONS 1");
    server
}

/// Covers G3.
#[tokio::test]
async fn pool_stays_in_use_if_no_dedicated_connection_can_be_opened() {
    let server = server_for_one_connection().await;
    let pool = pool_without_reset(&server);
    let store = provider(MysqlConfig::pool(pool.clone())).await;
    let in_use = pool.get_conn().await.unwrap();
    let error = store.lock(claim("k")).try_acquire().await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    drop(in_use);
    grant(&store, "k").await;
}

/// Covers G3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_keeps_waiting_for_the_pool_if_the_server_is_full() {
    let server = server_for_one_connection().await;
    let pool = pool_without_reset(&server);
    let config = MysqlConfig::pool(pool.clone()).connect_timeout(TIMEOUT);
    let store = provider(config).await;
    let in_use = pool.get_conn().await.unwrap();
    let rejected = status(&server, "Aborted_connects");
    let attempt = tokio::spawn(async move { drop(grant(&store, "k").await) });
    wait_until(|| status(&server, "Aborted_connects") > rejected);
    drop(in_use);
    attempt.await.unwrap();
}

/// Covers G3.
#[tokio::test]
async fn calls_share_the_open_connection() {
    let server = Server::start();
    let [own, pooled] = server.configs().map(|config| config.connect_timeout(TIMEOUT));
    let stores = [provider(own).await, provider(pooled).await];
    server.run("ALTER USER app WITH MAX_USER_CONNECTIONS 1");
    for store in stores {
        assert_calls_take_turns(&client(store)).await;
    }
}

/// Covers G3.
#[tokio::test]
async fn blocked_runtime_gives_up_its_connection() {
    let server = Server::start();
    let store = provider(server.config()).await;
    server.run("ALTER USER app WITH MAX_USER_CONNECTIONS 1");
    assert_blocked_runtime_gives_up_its_connection(store).await;
}

/// The pool has room for more connections, so it tries to open one instead of waiting.
///
/// Covers G3.
#[tokio::test]
async fn renewal_waits_for_a_pool_that_cannot_grow() {
    let server = server_for_one_connection().await;
    let pool = Pool::new(server.opts());
    let config = MysqlConfig::pool(pool.clone()).connect_timeout(TIMEOUT);
    let locks = client(provider(config).await);
    let occupy = async || {
        while pool.metrics().connections_in_pool.load(SeqCst) == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        pool.get_conn().await.unwrap()
    };
    assert_renewal_waits_for_the_pool(&locks, occupy).await;
}

#[tokio::test]
async fn failed_statement_costs_no_borrowed_connection() {
    let server = Server::start();
    let pool = pool_without_reset(&server);
    let store = provider(MysqlConfig::pool(pool.clone())).await;
    let session = async || -> Option<(u64, u64)> {
        let sql = "SELECT CONNECTION_ID(), @@innodb_lock_wait_timeout";
        pool.get_conn().await.unwrap().query_first(sql).await.unwrap()
    };
    let before = session().await;
    let mut operator = server.root().await;
    operator.query_drop("LOCK TABLES lock_records WRITE").await.unwrap();
    store.lock(claim("k")).try_acquire().await.unwrap_err();
    assert_eq!(session().await, before);
}
