//! An exhausted pool, maintenance, and a pooler.

#![allow(clippy::print_stdout, reason = "the tests report what they measure")]

use std::assert_matches;
use std::time::{Duration, Instant};

use lock_core::backend::{Attempt, Claim, Renewal, Ttl};
use lock_core::{CancellationToken, LockClient, LockProvider as _};
use lock_harness::Signal;
use lock_harness::postgres::{Pooler, Server};
use lock_postgres::{PostgresConfig, PostgresProvider, deadpool_postgres};
use tokio::task::JoinSet;

use crate::support::subject::elsewhere;
use crate::support::{Admin as _, Database, NO_TLS, released, soon};

async fn provider(database: &Database) -> PostgresProvider {
    let config = PostgresConfig::new(database.config()).migrate(true);
    PostgresProvider::connect(config).await.unwrap()
}

async fn client(database: &Database) -> LockClient {
    LockClient::new(provider(database).await)
}

/// Every connection in the application's pool is held by a task waiting for the lock, so the holder
/// must release it without one.
///
///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_needs_no_connection_from_an_exhausted_pool() {
    let database = Database::create().await;
    let manager = deadpool_postgres::Manager::new(database.config(), NO_TLS);
    let pool = deadpool_postgres::Pool::builder(manager).max_size(3).build().unwrap();
    let config = PostgresConfig::pool(pool.clone()).migrate(true);
    let locks = LockClient::new(PostgresProvider::connect(config).await.unwrap());
    let guard = locks.lock("account/1").acquire().await.unwrap();
    let mut taken = Vec::new();
    for _ in 0..3 {
        taken.push(pool.get().await.unwrap());
    }
    let error = locks.lock("account/2").try_acquire().await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("pool"), "{error}");
    soon(guard.renew()).await.unwrap();
    soon(guard.release()).await.unwrap();
    drop(locks.lock("account/1").try_acquire().await.unwrap());
    tokio::time::timeout(Duration::from_secs(10), locks.drain()).await.unwrap();
}

/// More locks are renewed concurrently than there are reserve connections.
///
///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_share_the_reserve_connections() {
    let database = Database::create().await;
    let manager = deadpool_postgres::Manager::new(database.config(), NO_TLS);
    let pool = deadpool_postgres::Pool::builder(manager).max_size(1).build().unwrap();
    let config = PostgresConfig::pool(pool.clone()).migrate(true);
    let store = PostgresProvider::connect(config).await.unwrap();
    let ttl = Duration::from_secs(600);
    let claims = (0..12).map(|number| Claim::mint(format!("account/{number}"), ttl).unwrap());
    let locks: Vec<_> = claims.map(|claim| store.lock(claim)).collect();
    for lock in &locks {
        assert_matches!(lock.try_acquire().await.unwrap(), Attempt::Granted(_));
    }
    let _taken = pool.get().await.unwrap();
    let mut renewals = JoinSet::new();
    for lock in locks {
        renewals.spawn(async move { lock.renew(Ttl::new(ttl).unwrap()).await });
    }
    let renewed = soon(renewals.join_all()).await;
    assert!(renewed.iter().all(|result| matches!(result, Ok(Renewal::Renewed(_)))), "{renewed:?}");
}

/// By default, PgBouncer rejects all clients for 15 seconds after finding the server down.
///
///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_behind_a_pooler_loses_no_lock() {
    let mut server = Server::start();
    let pooler = Pooler::with(&server, "server_login_retry = 1");
    let config = PostgresConfig::new(elsewhere(&server.config(), pooler.port)).migrate(true);
    let locks = LockClient::new(PostgresProvider::connect(config).await.unwrap());
    let guard = locks.lock("k").ttl(Duration::from_secs(20)).acquire().await.unwrap();
    server.stop(Signal::INT);
    assert!(locks.lock("other").try_acquire().await.unwrap_err().is_unavailable());
    server.start_again();
    let began = Instant::now();
    locks.lock("other").acquire().await.unwrap().release().await.unwrap();
    println!("served {:.1?} after the restart", began.elapsed());
    released(guard).await;
}

/// Four clients use one key and many others while an operator maintains the tables.
///
/// Covers E1.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn maintenance_commands_cause_no_deadlock() {
    let database = Database::create().await;
    let mut clients = JoinSet::new();
    let over = CancellationToken::new();
    for number in 0..4 {
        let locks = client(&database).await;
        let over = over.clone();
        clients.spawn(async move {
            let mut turns = 0;
            while !over.is_cancelled() {
                let key = if turns % 2 == 0 { "k".to_owned() } else { format!("{number}/{turns}") };
                locks.lock(key).acquire().await.unwrap().release().await.unwrap();
                turns += 1;
            }
            turns
        });
    }
    for _ in 0..20 {
        for command in ["REINDEX TABLE", "REINDEX TABLE CONCURRENTLY", "VACUUM FULL", "VACUUM"] {
            database.run(&format!("{command} locks.keys")).await;
        }
    }
    over.cancel();
    let turns: Vec<i32> = clients.join_all().await;
    assert!(turns.iter().all(|turns| *turns > 0), "{turns:?}");
    let log = database.server.log();
    assert!(!log.contains("deadlock detected"), "{turns:?} turns");
}
