//! Database migrations at startup, when several replicas may start at once.

use std::io;
use std::time::Duration;

use leasehold::LockClient;

/// The database whose schema is migrated.
pub trait Database {
    /// Returns how many migrations have been applied.
    fn version(&self) -> impl Future<Output = io::Result<usize>> + Send;

    /// Runs `sql` and raises the version from `from` by one, in a single transaction.
    ///
    /// It must fail if the version is no longer `from`. That stops a replica that was paused for
    /// longer than its lease from applying a migration again.
    fn apply(&self, from: usize, sql: &str) -> impl Future<Output = io::Result<()>> + Send;
}

/// Returns once the schema is up to date, whichever replica did the work. Call it before serving.
pub async fn migrate(
    locks: &LockClient,
    database: &impl Database,
    migrations: &[&str],
) -> io::Result<()> {
    // Most starts have nothing to migrate, and need not wait for a newer release that has.
    if database.version().await? >= migrations.len() {
        return Ok(());
    }

    // The wait must cover another replica's migrations. The TTL need not, because `run` renews.
    let lock = locks.lock("migrations").wait_at_most(Duration::from_mins(30));
    lock.run(|_lease| async {
        // The previous holder may have applied all of the migrations, or only some.
        let applied = database.version().await?;
        for (version, sql) in migrations.iter().enumerate().skip(applied) {
            database.apply(version, sql).await?;
        }
        Ok(())
    })
    .await?
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use futures_util::future::join_all;
    use leasehold::memory::{Faults, MemoryProvider};
    use tokio::time::sleep;

    use super::*;

    const MIGRATIONS: [&str; 3] = ["create table", "add column", "create index"];
    /// Longer than both the default TTL and the default wait.
    const STEP: Duration = Duration::from_secs(100);

    #[derive(Default)]
    struct Applied(Mutex<Vec<String>>);

    impl Database for Applied {
        async fn version(&self) -> io::Result<usize> {
            Ok(self.0.lock().unwrap().len())
        }

        async fn apply(&self, from: usize, sql: &str) -> io::Result<()> {
            sleep(STEP).await;
            let mut applied = self.0.lock().unwrap();
            if applied.len() != from {
                return Err(io::Error::other("the version has changed"));
            }
            applied.push(sql.to_owned());
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_replica_waits_for_one_run_of_the_migrations() {
        let store = MemoryProvider::new();
        let database = Applied::default();
        join_all((0..3).map(|_| async {
            migrate(&LockClient::new(store.clone()), &database, &MIGRATIONS).await.unwrap();
            assert_eq!(*database.0.lock().unwrap(), MIGRATIONS);
        }))
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn next_replica_continues_after_a_lost_lock() {
        let store = MemoryProvider::new();
        let database = Applied::default();
        let faults = Faults::new();
        let cut_off = LockClient::new(faults.around(store.clone()));
        let (first, second) = tokio::join!(migrate(&cut_off, &database, &MIGRATIONS), async {
            sleep(STEP * 3 / 2).await;
            faults.set_down(true);
            migrate(&LockClient::new(store), &database, &MIGRATIONS).await
        });
        assert!(first.is_err());
        second.unwrap();
        assert_eq!(*database.0.lock().unwrap(), MIGRATIONS);
    }
}
