//! What is compared: our locks and those of two other crates, each with its defaults.

use std::time::Duration;

use anyhow::Result;
use distributed_lock_core::traits::{
    DistributedLock as _, DistributedReaderWriterLock as _, LockHandle, LockProvider as _,
    ReaderWriterLockProvider as _,
};
use distributed_lock_postgres::PostgresLockProvider;
use distributed_lock_redis::RedisLockProvider;
use futures_util::future::BoxFuture;
use lock_core::registry::ProviderRegistry;
use lock_core::{LockClient, LockGuard};
use serde::{Deserialize, Serialize};
use sqlx::postgres::PgPoolOptions;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Library {
    Ours,
    Rslock,
    DistributedLock,
}

impl Library {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::Rslock => "rslock",
            Self::DistributedLock => "distributed-lock",
        }
    }
}

/// How a key is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum How {
    Plain,
    Shared,
    Renewed,
}

pub(crate) enum Client {
    Ours(LockClient),
    Rslock(rslock::LockManager),
    OnRedis(RedisLockProvider),
    OnPostgres(PostgresLockProvider),
}

pub(crate) enum Guard {
    Ours(LockGuard),
    /// What releases the key.
    Other(BoxFuture<'static, Result<()>>),
}

/// The ttl of a lock that is not renewed. No measurement takes as long.
const LONG: Duration = Duration::from_secs(600);

impl Client {
    /// Connects to a server. `pool` is the largest number of connections to PostgreSQL.
    pub(crate) async fn connect(library: Library, url: &str, pool: u32) -> Result<Self> {
        let registry = ProviderRegistry::new().register(lock_redis::factory())?;
        let registry = registry.register(lock_postgres::factory())?;
        Ok(match (library, url.starts_with("redis")) {
            (Library::Ours, true) => Self::Ours(registry.connect(url).await?),
            (Library::Ours, false) => {
                Self::Ours(registry.connect(&format!("{url}?connections={pool}")).await?)
            }
            (Library::Rslock, _) => Self::Rslock(rslock::LockManager::new(vec![url])),
            (Library::DistributedLock, true) => {
                Self::OnRedis(RedisLockProvider::builder().urls(&[url]).build().await?)
            }
            (Library::DistributedLock, false) => {
                let pool = PgPoolOptions::new().max_connections(pool).connect(url).await?;
                Self::OnPostgres(PostgresLockProvider::builder().pool(pool).build().await?)
            }
        })
    }

    /// Waits until the key is held.
    pub(crate) async fn acquire(&self, key: &str, how: How) -> Result<Guard> {
        Ok(match (self, how) {
            (Self::Ours(locks), _) => {
                let lock = locks.lock(key).wait_at_most(LONG);
                let lock = match how {
                    How::Plain => lock.ttl(LONG),
                    How::Shared => lock.ttl(LONG).shared(),
                    How::Renewed => lock.auto_renew(),
                };
                Guard::Ours(lock.acquire().await?)
            }
            (Self::Rslock(manager), _) => {
                let guard = manager.acquire(key.as_bytes(), LONG).await?;
                Guard::Other(Box::pin(async move {
                    guard.release().await;
                    Ok(())
                }))
            }
            (Self::OnRedis(store), How::Shared) => {
                other(store.create_reader_writer_lock(key).acquire_read(None).await?)
            }
            (Self::OnPostgres(store), How::Shared) => {
                other(store.create_reader_writer_lock(key).acquire_read(None).await?)
            }
            (Self::OnRedis(store), _) => other(store.create_lock(key).acquire(None).await?),
            (Self::OnPostgres(store), _) => other(store.create_lock(key).acquire(None).await?),
        })
    }
}

fn other(handle: impl LockHandle + 'static) -> Guard {
    Guard::Other(Box::pin(async move { Ok(handle.release().await?) }))
}

impl Guard {
    pub(crate) async fn release(self) -> Result<()> {
        match self {
            Self::Ours(guard) => Ok(guard.release().await?),
            Self::Other(release) => release.await,
        }
    }

    /// Returns whether it is one of our locks, and lost.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(self, Self::Ours(guard) if !guard.is_held())
    }
}
