//! One interface to leasehold and its rivals, each with its default settings.

use std::collections::HashMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use deadpool_postgres::tokio_postgres::NoTls;
use leasehold::mysql::mysql_async::prelude::Queryable as _;
use leasehold::mysql::mysql_async::{self, OptsBuilder, PoolConstraints, PoolOpts};
use leasehold::recipes::{LockSet, SetGuard};
use leasehold::{Fairness, LockClient, LockGuard};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OwnedMutexGuard};

/// The size of a rival's connection pool, which is also leasehold's default.
const CONNECTIONS: usize = 10;
pub(crate) const TTL: Duration = Duration::from_secs(30);
/// Outlasts any run, so that readers can stay without being renewed.
const READER_TTL: Duration = Duration::from_secs(600);
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Library {
    Leasehold,
    /// leasehold with `Fairness::Race`.
    Racing,
    /// leasehold with shared locks.
    Reader,
    Rslock,
    Redissun,
    AdvisoryLock,
    GetLock,
    Flock,
    MutexMap,
    /// `etcd-client`, with a new lease for each lock or with leases that it reuses.
    #[cfg(feature = "etcd")]
    EtcdClient {
        reuses_leases: bool,
    },
}

/// What a task acquires in one turn. Only leasehold and redissun have more than exclusive locks.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Claim {
    Exclusive,
    Shared,
    /// `count` of the `limit` permits of a semaphore.
    Permits {
        limit: u32,
        count: u32,
    },
    /// This many exclusive locks, all or none.
    Set(u32),
}

impl Claim {
    /// Returns how many permits the claim takes, or 1 if it is not for permits.
    pub(crate) fn weight(self) -> u32 {
        if let Self::Permits { count, .. } = self { count } else { 1 }
    }
}

pub(crate) enum Client {
    Leasehold(LockClient, Library),
    Rslock(rslock::LockManager),
    Redissun(redissun::Client),
    AdvisoryLock(deadpool_postgres::Pool),
    GetLock(mysql_async::Pool),
    Flock(PathBuf),
    MutexMap(std::sync::Mutex<HashMap<String, Arc<Mutex<()>>>>),
    #[cfg(feature = "etcd")]
    Etcd(Arc<crate::etcd::Rival>),
}

pub(crate) enum Guard {
    Leasehold(LockGuard),
    LeaseholdSet(SetGuard),
    Rslock(rslock::LockGuard),
    Redissun(redissun::LockGuard),
    RedissunPermits(redissun::Permits),
    RedissunSet(redissun::MultiLockGuard),
    AdvisoryLock(Box<deadpool_postgres::Object>, i64),
    GetLock(mysql_async::Conn, String),
    Flock(File),
    MutexMap(OwnedMutexGuard<()>),
    #[cfg(feature = "etcd")]
    Etcd(crate::etcd::Held),
}

/// A lock's number, and the name derived from it.
pub(crate) struct Key {
    pub(crate) number: u32,
    name: String,
}

impl Key {
    pub(crate) fn new(number: u32) -> Self {
        Self { number, name: format!("key-{number}") }
    }
}

impl Client {
    /// Connects to the store at a leasehold URL, whose options the rivals ignore.
    pub(crate) async fn connect(library: Library, url: &str) -> Result<Self> {
        let plain = url.split_once('?').map_or(url, |(plain, _)| plain);
        let location = plain.split_once("://").map_or(plain, |(_, location)| location);
        Ok(match library {
            Library::Leasehold | Library::Racing | Library::Reader => {
                Self::Leasehold(leasehold::connect(url).await?, library)
            }
            Library::Rslock => {
                let urls = location.split(',').map(|host| format!("redis://{host}"));
                Self::Rslock(rslock::LockManager::new(urls.collect()))
            }
            Library::Redissun => {
                Self::Redissun(redissun::Client::builder().url(plain).build().await?)
            }
            Library::AdvisoryLock => {
                let manager = deadpool_postgres::Manager::new(plain.parse()?, NoTls);
                let pool = deadpool_postgres::Pool::builder(manager).max_size(CONNECTIONS);
                Self::AdvisoryLock(pool.build()?)
            }
            Library::GetLock => {
                // By default, the driver spends a round trip on resetting each returned connection,
                // and switches to the Unix socket, which would bypass the relay.
                let size = PoolConstraints::new(CONNECTIONS, CONNECTIONS).context("empty pool")?;
                let pool = PoolOpts::new().with_constraints(size).with_reset_connection(false);
                let options = OptsBuilder::from_opts(mysql_async::Opts::from_url(plain)?);
                Self::GetLock(mysql_async::Pool::new(options.prefer_socket(false).pool_opts(pool)))
            }
            Library::Flock => Self::Flock(location.into()),
            Library::MutexMap => Self::MutexMap(Default::default()),
            #[cfg(feature = "etcd")]
            Library::EtcdClient { reuses_leases } => {
                Self::Etcd(crate::etcd::Rival::connect(location, reuses_leases).await?)
            }
        })
    }

    /// Creates a semaphore, if the library needs that and it does not exist yet.
    pub(crate) async fn prepare(&self, key: &Key, claim: Claim) -> Result<()> {
        if let (Self::Redissun(client), Claim::Permits { limit, .. }) = (self, claim) {
            client.semaphore(key.name.as_str()).try_set_permits(limit.into()).await?;
        }
        Ok(())
    }

    /// Waits until the claim is held.
    pub(crate) async fn acquire(&self, key: &Key, claim: Claim) -> Result<Guard> {
        let name = key.name.as_str();
        let parts = |count| (0..count).map(|part| format!("{name}/{part}"));
        Ok(match (self, claim) {
            (_, Claim::Exclusive) => self.lock(key).await?,
            (Self::Leasehold(locks, _), Claim::Shared) => {
                Guard::Leasehold(locks.lock(name).shared().acquire().await?)
            }
            (Self::Leasehold(locks, _), Claim::Permits { limit, count: 1 }) => {
                Guard::Leasehold(locks.semaphore(name, limit).acquire().await?)
            }
            (Self::Leasehold(locks, _), Claim::Permits { limit, count }) => {
                Guard::LeaseholdSet(LockSet::permits(locks, name, limit, count).acquire().await?)
            }
            (Self::Leasehold(locks, _), Claim::Set(count)) => {
                Guard::LeaseholdSet(LockSet::new(locks, parts(count)).acquire().await?)
            }
            (Self::Redissun(client), Claim::Shared) => {
                Guard::Redissun(client.rw_lock(name).read().await?)
            }
            (Self::Redissun(client), Claim::Permits { count, .. }) => {
                Guard::RedissunPermits(client.semaphore(name).acquire(count.into()).await?)
            }
            (Self::Redissun(client), Claim::Set(count)) => {
                let set = client.multi_lock(parts(count).map(|part| client.fenced_lock(part)))?;
                Guard::RedissunSet(set.lock().await?)
            }
            _ => bail!("this rival has only exclusive locks"),
        })
    }

    async fn lock(&self, key: &Key) -> Result<Guard> {
        let Key { number, name } = key;
        Ok(match self {
            Self::Leasehold(locks, library) => {
                let lock = locks.lock(name.as_str()).wait_at_most(WAIT_TIMEOUT);
                let lock = match library {
                    Library::Racing => lock.fairness(Fairness::Race),
                    Library::Reader => lock.shared().ttl(READER_TTL),
                    _ => lock,
                };
                Guard::Leasehold(lock.acquire().await?)
            }
            Self::Rslock(manager) => Guard::Rslock(manager.acquire(name.as_bytes(), TTL).await?),
            Self::Redissun(client) => {
                Guard::Redissun(client.fenced_lock(name.as_str()).lock().await?)
            }
            Self::AdvisoryLock(pool) => {
                let connection = pool.get().await?;
                let id = i64::from(*number);
                let lock = connection.prepare_cached("SELECT pg_advisory_lock($1)").await?;
                connection.execute(&lock, &[&id]).await?;
                Guard::AdvisoryLock(Box::new(connection), id)
            }
            Self::GetLock(pool) => {
                let mut connection = pool.get_conn().await?;
                let arguments = (name, WAIT_TIMEOUT.as_secs());
                let granted = connection.exec_first("SELECT GET_LOCK(?, ?)", arguments).await?;
                ensure!(granted == Some(true), "timed out waiting for `{name}`");
                Guard::GetLock(connection, name.clone())
            }
            Self::Flock(path) => {
                let file = File::create(path.with_file_name(name))?;
                if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
                    tokio::task::block_in_place(|| flock(&file, FlockOperation::LockExclusive))?;
                }
                Guard::Flock(file)
            }
            Self::MutexMap(map) => {
                let mutex = {
                    let mut map = map.lock().unwrap_or_else(|error| error.into_inner());
                    Arc::clone(map.entry(name.clone()).or_default())
                };
                Guard::MutexMap(mutex.lock_owned().await)
            }
            #[cfg(feature = "etcd")]
            Self::Etcd(rival) => Guard::Etcd(rival.acquire(name, TTL).await?),
        })
    }
}

impl Guard {
    pub(crate) fn fencing_token(&self) -> Option<u64> {
        match self {
            Self::Leasehold(guard) => guard.fencing_token().map(|token| token.as_u64()),
            Self::Redissun(guard) => guard.fencing_token(),
            _ => None,
        }
    }

    /// Releases the lock, and fails if the library reports that it was lost.
    pub(crate) async fn release(self) -> Result<()> {
        match self {
            Self::Leasehold(guard) => guard.release().await?,
            Self::LeaseholdSet(guard) => guard.release().await?,
            Self::Rslock(guard) => guard.release().await,
            Self::Redissun(guard) => guard.unlock().await?,
            Self::RedissunPermits(permits) => permits.release().await?,
            Self::RedissunSet(guard) => guard.unlock().await?,
            Self::AdvisoryLock(connection, id) => {
                let unlock = connection.prepare_cached("SELECT pg_advisory_unlock($1)").await?;
                let was_held: bool = connection.query_one(&unlock, &[&id]).await?.try_get(0)?;
                ensure!(was_held, "advisory lock {id} was lost");
            }
            Self::GetLock(mut connection, name) => {
                let was_held = connection.exec_first("SELECT RELEASE_LOCK(?)", (&name,)).await?;
                ensure!(was_held == Some(Some(true)), "`{name}` was lost");
            }
            Self::Flock(file) => drop(file),
            Self::MutexMap(guard) => drop(guard),
            #[cfg(feature = "etcd")]
            Self::Etcd(held) => held.release().await?,
        }
        Ok(())
    }
}
