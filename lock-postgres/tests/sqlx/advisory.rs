//! The manual's recipe for switching from advisory locks in a rolling deployment.

use std::future::pending;
use std::time::Duration;

use lock_core::{Acquire, Lease, LockClient};
use lock_postgres::tokio_postgres::Client;
use sqlx_postgres::{PgAdvisoryLock, PgAdvisoryLockKey, PgConnection, PgPool};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::driver::{SqlxConfig, sqlx_postgres};
use super::pools::pool;
use super::sqlx_core::executor::Executor as _;
use crate::support::{Database, PATIENCE, connect, inspected, released, soon, until};

// BEGIN RECIPE
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Runs `work` while holding both the new lock and the old one.
async fn with_both_locks<T>(
    new: Acquire,
    old: &PgAdvisoryLock,
    pool: &PgPool,
    work: impl AsyncFnOnce(Lease, &mut PgConnection) -> T,
) -> Result<T, BoxError> {
    new.run(async |lease| {
        let mut session = timeout(Duration::from_secs(60), locked_session(old, pool)).await??;
        Ok(work(lease, &mut session).await)
    })
    .await?
}

/// Returns a connection that holds the advisory lock until it is dropped.
async fn locked_session(old: &PgAdvisoryLock, pool: &PgPool) -> Result<PgConnection, BoxError> {
    // A pooled connection could go back to the pool with the lock still held.
    let mut session = pool.acquire().await?.detach();

    // Waiting in `pg_advisory_lock` could deadlock with the holder's `CREATE INDEX CONCURRENTLY`.
    loop {
        if let Some(guard) = old.try_acquire(&mut session).await?.left() {
            guard.leak();
            break;
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(session)
}
// END RECIPE

/// A process that has a pool of one connection, and a lock client on it.
#[derive(Clone)]
struct Replica {
    pool: PgPool,
    locks: LockClient,
}

impl Replica {
    async fn start(database: &Database) -> Self {
        let pool = pool(&database.config(), 1);
        let provider = SqlxConfig::new(pool.clone()).migrate(true).connect().await.unwrap();
        let builder = LockClient::builder(provider).ttl(PATIENCE * 4).request_timeout(PATIENCE);
        Self { pool, locks: builder.unavailable_after(PATIENCE).build().unwrap() }
    }

    async fn run(self, work: impl AsyncFnOnce(Lease, &mut PgConnection)) {
        let old = PgAdvisoryLock::with_key(PgAdvisoryLockKey::BigInt(42));
        with_both_locks(self.locks.lock("report"), &old, &self.pool, work).await.unwrap();
    }
}

async fn try_advisory_lock(session: &Client) -> bool {
    session.query_one("SELECT pg_try_advisory_lock(42)", &[]).await.unwrap().get(0)
}

/// Returns whether another session's last statement asked for the recipe's advisory lock.
async fn recipe_has_asked(session: &Client) -> bool {
    let sql = "SELECT FROM pg_stat_activity
               WHERE datname = current_database() AND query LIKE '%advisory_lock($1)'";
    !session.query(sql, &[]).await.unwrap().is_empty()
}

fn assert_manual_shows_the_recipe() {
    let (_, rest) = include_str!("advisory.rs").split_once("// BEGIN RECIPE").unwrap();
    let (recipe, _) = rest.split_once("// END RECIPE").unwrap();
    let manual = include_str!("../../../docs/migrating.md");
    assert!(manual.contains(recipe), "docs/migrating.md has a different recipe");
}

#[tokio::test]
async fn version_with_both_locks_excludes_the_old_and_the_new_one() {
    assert_manual_shows_the_recipe();
    let database = Database::create().await;
    let old = connect(&database.config()).await;
    let both = Replica::start(&database).await;
    let new = Replica::start(&database).await.locks;

    // The old and the new version ignore each other, which is why the recipe is needed.
    assert!(try_advisory_lock(&old).await);
    released(new.lock("report").acquire().await.unwrap()).await;

    // The recipe waits for the old version, without blocking that version's index build.
    let (enter, entered) = oneshot::channel();
    let holder = tokio::spawn(both.clone().run(async |_, session| {
        session.execute("SELECT 1").await.unwrap(); // would send any unlock that sqlx has queued
        enter.send(()).unwrap();
        pending::<()>().await;
    }));
    until(async || !entered.is_empty() || recipe_has_asked(&old).await).await;
    old.batch_execute("CREATE TABLE pages (number int)").await.unwrap();
    soon(old.batch_execute("CREATE INDEX CONCURRENTLY ON pages (number)")).await.unwrap();
    assert!(entered.is_empty(), "the work began while the old version held the lock");

    // Once its work has begun, it keeps both other versions out.
    old.batch_execute("SELECT pg_advisory_unlock(42)").await.unwrap();
    soon(entered).await.expect("the recipe failed while it waited");
    assert!(!try_advisory_lock(&old).await, "the old version got the lock during the work");
    assert!(inspected(&new, "report").await.holder().is_some());

    // Cancelling the work frees both locks, or the next run could not begin. So does finishing it.
    holder.abort();
    both.clone().run(async |_, _| {}).await;
    assert!(inspected(&new, "report").await.holder().is_none());
    until(async || try_advisory_lock(&old).await).await;
}
