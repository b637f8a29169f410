//! Connects drivers and providers to the servers of `lock-harness`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]
#![allow(dead_code, reason = "each test file uses only a part of it")]

pub(crate) mod clients;
pub(crate) mod contest;
mod database;
pub(crate) mod doorman;
#[cfg(feature = "sqlx08")]
pub(crate) mod sqlx;
pub(crate) mod subject;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use database::{Database, privileges};
use lock_core::{LockClient, LockGuard, Occupancy};
use lock_harness::Shared;
use lock_harness::postgres::Server;
use lock_postgres::tokio_postgres::{Client, Config, NoTls};
use lock_postgres::{PostgresConfig, PostgresProvider};

pub(crate) const NO_TLS: NoTls = NoTls;

/// The timeout for an event that a test waits for. On a loaded machine, even a server can stall for
/// a minute.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);

/// The polling interval for a condition.
const PAUSE: Duration = Duration::from_millis(5);

/// Returns the server for tests that affect only their own database, schema and user.
pub(crate) fn common_server() -> Arc<Server> {
    static SERVER: Shared<Server> = Shared::new();
    SERVER.get(|| {
        let server = Server::with(&["fsync=off", "autovacuum=off"]);
        server.psql(&subject::schema(|sql| sql));
        server
    })
}

/// Access to a server as its superuser.
pub(crate) trait Admin {
    fn config(&self) -> Config;

    async fn run(&self, sql: &str) {
        run(&self.config(), sql).await;
    }
}

impl Admin for Server {
    fn config(&self) -> Config {
        let mut config = Config::new();
        config.host("localhost").port(self.port).user("postgres").dbname("postgres");
        if !lock_harness::is_soak() {
            config.connect_timeout(PATIENCE);
        }
        config
    }
}

/// Waits for an event, with a timeout.
pub(crate) async fn soon<T>(event: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, event).await.expect("timed out")
}

/// Polls until a condition holds, with a timeout.
pub(crate) async fn until(mut holds: impl AsyncFnMut() -> bool) {
    soon(async {
        while !holds().await {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
}

/// Connects a client that keeps trying while the server is down.
pub(crate) async fn patient(config: PostgresConfig) -> LockClient {
    let provider = soon(PostgresProvider::connect(config)).await.unwrap();
    LockClient::builder(provider).unavailable_after(PATIENCE).build().unwrap()
}

/// Connects a client whose requests do not time out on a slow machine. After a failure, a waiter
/// that relies on notifications would retry only after its backoff.
pub(crate) async fn unhurried(config: PostgresConfig) -> LockClient {
    let provider = soon(PostgresProvider::connect(config)).await.unwrap();
    LockClient::builder(provider).request_timeout(PATIENCE).build().unwrap()
}

/// Reports who holds a key, once the server responds.
pub(crate) async fn inspected(locks: &LockClient, key: &str) -> Occupancy {
    soon(async {
        loop {
            match locks.inspect(key).await {
                Err(error) if error.is_unavailable() => tokio::time::sleep(PAUSE).await,
                result => return result.unwrap(),
            }
        }
    })
    .await
}

/// Renews a lock once the server responds. The lock must not be lost meanwhile.
pub(crate) async fn renewed(guard: &LockGuard) {
    soon(async {
        while let Err(error) = guard.renew().await {
            assert!(error.is_unavailable() && guard.is_held(), "{error:#}");
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
}

/// Releases a lock once the server responds. The lock must not be lost meanwhile.
pub(crate) async fn released(guard: LockGuard) {
    soon(async {
        let mut releasing = guard.release_or_keep().await;
        while let Err(failed) = releasing {
            assert!(!failed.is_lost(), "{failed}");
            releasing = failed.into_guard().unwrap().release_or_keep().await;
        }
    })
    .await;
}

/// Opens a connection that is closed when the client is dropped.
pub(crate) async fn connect(config: &Config) -> Client {
    let (client, connection) = config.connect(NoTls).await.expect("failed to connect");
    tokio::spawn(connection);
    client
}

pub(crate) async fn run(config: &Config, sql: &str) {
    connect(config)
        .await
        .batch_execute(sql)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}
