//! A server that accepts no further connection, with each kind of pool.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use lock_core::LockClient;
use lock_postgres::tokio_postgres::Config;
use lock_postgres::{PostgresConfig, PostgresProvider, deadpool_postgres};
use lock_testkit::internals::full_server::{
    assert_blocked_runtime_gives_up_its_connection, assert_calls_take_turns,
    assert_renewal_waits_for_the_pool, client,
};

use crate::support::{Database, NO_TLS, privileges};

/// A database with a user of its own, who is subject to connection limits.
struct Limited(Database);

impl Limited {
    async fn create() -> Self {
        let database = Database::create().await;
        let user = &database.name;
        let schema = lock_postgres::schema_sql("locks").unwrap();
        database.run(&schema).await;
        database.run(&format!("CREATE ROLE {user} LOGIN; {}", privileges(user, "locks"))).await;
        Self(database)
    }

    fn config(&self) -> Config {
        self.0.config().user(&self.0.name).clone()
    }

    async fn fill(&self) {
        self.0.run(&format!("ALTER ROLE {} CONNECTION LIMIT 0", self.0.name)).await;
    }
}

async fn connect(config: PostgresConfig) -> LockClient {
    client(PostgresProvider::connect(config).await.unwrap())
}

/// Covers G3.
#[tokio::test]
async fn own_pool_shares_its_open_connection() {
    let database = Limited::create().await;
    let locks = connect(PostgresConfig::new(database.config())).await;
    database.fill().await;
    assert_calls_take_turns(&locks).await;
}

/// Covers G3.
#[tokio::test]
async fn blocked_runtime_gives_up_its_connection() {
    let database = Limited::create().await;
    let store = PostgresProvider::connect(PostgresConfig::new(database.config())).await.unwrap();
    database.0.run(&format!("ALTER ROLE {} CONNECTION LIMIT 1", database.0.name)).await;
    assert_blocked_runtime_gives_up_its_connection(store).await;
}

/// The only connection goes to the background runtime, back to the application, and then to the
/// background runtime again, although a request has it by then.
///
/// Covers G3.
#[tokio::test]
async fn only_connection_changes_hands_repeatedly() {
    let database = Limited::create().await;
    let store = PostgresProvider::connect(PostgresConfig::new(database.config())).await.unwrap();
    database.0.run(&format!("ALTER ROLE {} CONNECTION LIMIT 1", database.0.name)).await;

    let locks = LockClient::new(store);
    let guard = locks.lock("k").renew_every(Duration::from_millis(500)).acquire().await.unwrap();
    let block_until_renewed = || {
        let before = guard.held_until();
        while guard.is_held() && guard.held_until() == before {
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    block_until_renewed();

    let mut inspection = pin!(locks.inspect("k"));
    for _ in 0..3 {
        if inspection.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            break;
        }
    }
    block_until_renewed();
    guard.release().await.expect("the lock was renewed during both blocks");
}

/// Covers G3.
#[tokio::test]
async fn renewal_waits_for_a_deadpool_connection() {
    let database = Limited::create().await;
    let manager = deadpool_postgres::Manager::new(database.config(), NO_TLS);
    let pool = deadpool_postgres::Pool::builder(manager).max_size(10).build().unwrap();
    let locks = connect(PostgresConfig::pool(pool.clone())).await;
    let occupy = async || {
        database.fill().await;
        let mut in_use = Vec::new();
        while let Ok(connection) = pool.get().await {
            in_use.push(connection);
        }
        in_use
    };
    assert_renewal_waits_for_the_pool(&locks, occupy).await;
}

/// Covers G3.
#[cfg(feature = "sqlx08")]
#[tokio::test]
async fn renewal_waits_for_a_sqlx_connection() {
    let database = Limited::create().await;
    let pool = crate::support::sqlx::sqlx08::pool(&database.config(), 10);
    let locks =
        client(lock_postgres::sqlx08::SqlxConfig::new(pool.clone()).connect().await.unwrap());
    let occupy = async || {
        database.fill().await;
        crate::support::until(async || pool.num_idle() == pool.size() as usize).await;
        std::iter::from_fn(|| pool.try_acquire()).collect::<Vec<_>>()
    };
    assert_renewal_waits_for_the_pool(&locks, occupy).await;
}

/// sqlx does not notice that the server has closed the reserve connection.
///
/// Covers G4.
#[cfg(feature = "sqlx08")]
#[tokio::test]
async fn closed_reserve_connection_excuses_no_loss() {
    let database = Limited::create().await;
    let pool = crate::support::sqlx::sqlx08::pool(&database.config(), 1);
    let locks =
        client(lock_postgres::sqlx08::SqlxConfig::new(pool.clone()).connect().await.unwrap());
    let guard = locks.lock("k").acquire().await.unwrap();
    let _in_use = pool.acquire().await.unwrap();
    guard.renew().await.unwrap();
    let fail_over = format!(
        "DELETE FROM locks.keys; SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity \
         WHERE usename = '{}'",
        database.0.name
    );
    database.0.run(&fail_over).await;
    assert!(guard.release().await.unwrap_err().is_lost());
}
