//! What is compared: our locks, the same statements without our client, and session advisory locks.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use anyhow::{Result, ensure};
use deadpool_postgres::{Manager, Object, Pool};
use distributed_lock_core::traits::{DistributedLock as _, LockHandle as _, LockProvider as _};
use distributed_lock_postgres::PostgresLockProvider;
use distributed_lock_postgres::handle::PostgresLockHandle;
use lock_core::registry::ProviderRegistry;
use lock_core::{LockClient, LockGuard};
use sqlx::postgres::PgPoolOptions;
use tokio_postgres::NoTls;

/// Longer than a contender waits in any measurement.
const PATIENCE: Duration = Duration::from_secs(60);

const ACQUIRE: &str = "SELECT * FROM locks.acquire($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)";
const RELEASE: &str = "SELECT * FROM locks.release($1, $2, $3, $4)";

const LOCK: &str = "SELECT pg_advisory_lock($1)";
const TOKENS: &str = "CREATE TABLE IF NOT EXISTS tokens (key bigint PRIMARY KEY, token bigint)";
const LOCK_WITH_TOKEN: &str = "INSERT INTO tokens SELECT $1, 1 FROM pg_advisory_lock($1::bigint)
    ON CONFLICT (key) DO UPDATE SET token = tokens.token + 1 RETURNING token";

/// A kind of lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Our client with its defaults.
    Ours,
    /// The statements that our client sends. It does not wait for a key.
    Raw,
    /// The crate `distributed-lock-postgres`.
    DistributedLock,
    /// `pg_advisory_lock`, which occupies a connection from the acquisition to the release.
    Advisory,
    /// The same, and a counter in a table that gives each grant a fencing token.
    AdvisoryWithToken,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::Raw => "raw",
            Self::DistributedLock => "distributed-lock",
            Self::Advisory => "advisory lock",
            Self::AdvisoryWithToken => "advisory lock and token",
        }
    }
}

/// A client of one kind, with a pool of its own.
pub(crate) enum Client {
    Ours(LockClient),
    Raw(Pool),
    DistributedLock(PostgresLockProvider),
    /// With the statement that acquires.
    Advisory(Pool, &'static str),
}

/// What a holder has until it releases.
pub(crate) enum Guard {
    Ours(LockGuard),
    Raw { pool: Pool, key: String, owner: String, fencing: i64 },
    DistributedLock(PostgresLockHandle),
    Advisory { connection: Object, key: i64 },
}

impl Client {
    /// Connects to the database with a pool of so many connections.
    pub(crate) async fn connect(kind: Kind, url: &str, connections: usize) -> Result<Self> {
        let pool = || -> Result<Pool> {
            let manager = Manager::new(url.parse()?, NoTls);
            Ok(Pool::builder(manager).max_size(connections).build()?)
        };
        Ok(match kind {
            Kind::Ours => {
                Self::ours(&format!("{url}?migrate=on&connections={connections}")).await?
            }
            Kind::Raw => Self::Raw(pool()?),
            Kind::Advisory => Self::Advisory(pool()?, LOCK),
            Kind::AdvisoryWithToken => {
                let pool = pool()?;
                pool.get().await?.batch_execute(TOKENS).await?;
                Self::Advisory(pool, LOCK_WITH_TOKEN)
            }
            Kind::DistributedLock => {
                let pool = PgPoolOptions::new().max_connections(u32::try_from(connections)?);
                let pool = pool.connect(url).await?;
                Self::DistributedLock(PostgresLockProvider::builder().pool(pool).build().await?)
            }
        })
    }

    /// Connects our client to either database.
    pub(crate) async fn ours(url: &str) -> Result<Self> {
        let registry = ProviderRegistry::new();
        let registry = registry.register(lock_postgres::factory())?;
        Ok(Self::Ours(registry.register(lock_redis::factory())?.connect(url).await?))
    }

    /// Waits until the key is held.
    pub(crate) async fn acquire(&self, key: &str) -> Result<Guard> {
        Ok(match self {
            Self::Ours(locks) => {
                Guard::Ours(locks.lock(key).wait_at_most(PATIENCE).acquire().await?)
            }
            Self::Raw(pool) => {
                let owner = format!("{:032x}", fastrand::u128(..));
                let connection = pool.get().await?;
                let acquire = connection.prepare_cached(ACQUIRE).await?;
                let (nothing, ttl, note) = (None::<i64>, 30_000_000_i64, &b""[..]);
                let row = connection
                    .query_one(
                        &acquire,
                        &[
                            &i64::MAX,
                            &key,
                            &owner,
                            &0_i32,
                            &ttl,
                            &note,
                            &nothing,
                            &None::<bool>,
                            &None::<i64>,
                            &0_i64,
                        ],
                    )
                    .await?;
                ensure!(row.try_get::<_, &str>("answer")? == "granted", "`{key}` is held");
                let (pool, fencing) = (pool.clone(), row.try_get("fencing")?);
                Guard::Raw { pool, key: key.to_owned(), owner, fencing }
            }
            Self::DistributedLock(provider) => {
                Guard::DistributedLock(provider.create_lock(key).acquire(None).await?)
            }
            Self::Advisory(pool, lock) => {
                let mut hasher = DefaultHasher::new();
                key.hash(&mut hasher);
                let (connection, key) = (pool.get().await?, hasher.finish().cast_signed());
                let lock = connection.prepare_cached(lock).await?;
                connection.execute(&lock, &[&key]).await?;
                Guard::Advisory { connection, key }
            }
        })
    }
}

impl Guard {
    /// Releases the key, and fails if it was no longer held.
    pub(crate) async fn release(self) -> Result<()> {
        match self {
            Self::Ours(guard) => guard.release().await?,
            Self::Raw { pool, key, owner, .. } => {
                let connection = pool.get().await?;
                let release = connection.prepare_cached(RELEASE).await?;
                let row =
                    connection.query_one(&release, &[&i64::MAX, &key, &owner, &0_i32]).await?;
                ensure!(row.try_get::<_, bool>("held")?, "`{key}` was lost");
            }
            Self::DistributedLock(handle) => handle.release().await?,
            Self::Advisory { connection, key } => {
                let unlock = connection.prepare_cached("SELECT pg_advisory_unlock($1)").await?;
                let row = connection.query_one(&unlock, &[&key]).await?;
                ensure!(row.try_get::<_, bool>(0)?, "the advisory lock {key} was lost");
            }
        }
        Ok(())
    }

    /// Returns the fencing token, if there is one.
    pub(crate) fn fencing(&self) -> Option<u64> {
        match self {
            Self::Ours(guard) => guard.fencing_token().map(|token| token.as_u64()),
            Self::Raw { fencing, .. } => u64::try_from(*fencing).ok(),
            Self::DistributedLock(_) | Self::Advisory { .. } => None,
        }
    }
}
