//! Connections that the application has returned to its pool in the middle of a transaction.

use lock_postgres::{PostgresConfig, deadpool_postgres};

use crate::support::{Database, NO_TLS, PATIENCE, unhurried};

/// Covers E1.
#[tokio::test]
async fn grant_is_never_part_of_the_applications_transaction() {
    let database = Database::create().await;
    let manager = deadpool_postgres::Manager::new(database.config(), NO_TLS);
    let pool = deadpool_postgres::Pool::builder(manager).max_size(1).build().unwrap();
    let run = async |sql| pool.get().await.unwrap().batch_execute(sql).await;
    run("BEGIN").await.unwrap();
    let locks = unhurried(PostgresConfig::pool(pool.clone()).migrate(true)).await;
    let other = unhurried(PostgresConfig::new(database.config())).await;
    for left_open in ["BEGIN", "BEGIN; SELECT 1 / 0", "BEGIN READ ONLY"] {
        let _ = run(left_open).await;
        let guard = locks.lock("k").ttl(PATIENCE).try_acquire().await.unwrap();
        run("ROLLBACK").await.unwrap();
        assert!(other.lock("k").try_acquire().await.unwrap_err().is_contended(), "{left_open}");
        guard.release().await.unwrap();
    }
}
