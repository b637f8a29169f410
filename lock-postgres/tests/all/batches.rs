//! Batched renewals.

use std::time::Duration;

use lock_core::backend::{MAX_BATCH, Ttl};
use lock_harness::Signal;
use lock_harness::postgres::Server;
use lock_postgres::tokio_postgres::Config;
use lock_postgres::{PostgresConfig, PostgresProvider};
use lock_testkit::internals::batches::{confirmed, full_batch};

use crate::support::{Admin as _, Database, connect};

async fn provider(config: Config) -> PostgresProvider {
    PostgresProvider::connect(PostgresConfig::new(config).migrate(true)).await.unwrap()
}

/// Covers T3, R-4.
#[tokio::test]
async fn batch_is_one_commit_that_survives_a_crash() {
    let mut server = Server::with(&["synchronous_commit=off", "wal_writer_delay=10s"]);
    let provider = provider(server.config()).await;
    let day = Ttl::new(Duration::from_hours(24)).unwrap();
    let claims = full_batch(&provider).await;
    let claims: Vec<_> = claims.into_iter().map(|claim| claim.with_ttl(day)).collect();
    assert_eq!(confirmed(&provider, &claims).await, [true; MAX_BATCH]);
    server.stop(Signal::QUIT);
    server.start_again();
    let renewed = "SELECT count(*), count(DISTINCT xmin::text) FROM locks.keys
                   WHERE holders[1].ends > locks.now() + 3600e6";
    let row = connect(&server.config()).await.query_one(renewed, &[]).await.unwrap();
    assert_eq!((row.get(0), row.get(1)), (64_i64, 1_i64));
}

/// Covers T3.
#[tokio::test]
async fn batch_does_not_wait_for_an_open_transaction() {
    let database = Database::create().await;
    let provider = provider(database.config()).await;
    let admin = connect(&database.config()).await;
    let claims = &full_batch(&provider).await[..3];
    admin.batch_execute("BEGIN; SELECT locks.open_key('k1', NULL)").await.unwrap();
    assert_eq!(confirmed(&provider, claims).await, [true, false, true]);
    admin.batch_execute("DELETE FROM locks.keys WHERE key = 'k0'").await.unwrap();
    assert_eq!(confirmed(&provider, claims).await, [false, false, true]);
    admin.batch_execute("COMMIT").await.unwrap();
    assert_eq!(confirmed(&provider, claims).await, [false, true, true]);
}

/// Covers T3.
#[tokio::test]
async fn batch_is_rejected_after_its_deadline() {
    let database = Database::create().await;
    provider(database.config()).await;
    let late = "SELECT locks.renew_batch(locks.now() - 1, '{k}', '{me}', '{0}', '{1000}')";
    let error = connect(&database.config()).await.batch_execute(late).await.unwrap_err();
    assert_eq!(error.code().unwrap().code(), "LK001");
}
