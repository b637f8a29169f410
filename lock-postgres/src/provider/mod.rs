//! The provider and its capabilities.

pub(crate) mod batch;
pub(crate) mod examine;
pub(crate) mod manage;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lock_core::backend::{
    Batch, Claim, Examine, Inspect, List, ProviderInfo, RenewBatch, Revoke, Values, require_runtime,
};
use lock_core::{Lock, LockProvider, Result};

use crate::config::identity::with_alias;
use crate::config::{PostgresConfig, Source};
use crate::net::connect::connect;
use crate::net::waiters::Listener;
use crate::ops::lock::PostgresLock;
use crate::ops::store::{Setup, Store};
use crate::schema::{FIRST_WITH_APPLY_BATCH, FIRST_WITH_RENEW_BATCH};

/// The minimum limit on in-flight requests. Even with a pool of one, a renewal can then use a
/// reserve connection instead of waiting behind an acquisition.
const MIN_REQUESTS: usize = 2;

/// Stores locks in a PostgreSQL database.
///
/// Clones share the connections.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_postgres as postgres; }
/// use leasehold::LockClient;
/// use leasehold::postgres::{PostgresConfig, PostgresProvider};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let config = PostgresConfig::new("host=localhost user=app dbname=app".parse()?);
/// let locks = LockClient::new(PostgresProvider::connect(config.migrate(true)).await?);
/// let guard = locks.lock("invoice/42").acquire().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct PostgresProvider {
    info: ProviderInfo,
    pub(crate) store: Arc<Store>,
}

impl PostgresProvider {
    /// Connects to the database, and checks that it can store locks.
    ///
    /// # Errors
    ///
    /// * [`Misconfigured`](lock_core::ErrorKind::Misconfigured) for invalid settings, and for a
    ///   server or database that cannot store locks. The message says how to correct it.
    /// * [`Denied`](lock_core::ErrorKind::Denied) for a wrong password or a missing privilege.
    /// * [`Unavailable`](lock_core::ErrorKind::Unavailable) if the server cannot be reached.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, a migration is applied completely or not at all.
    pub async fn connect(config: PostgresConfig) -> Result<Self> {
        require_runtime()?;
        let connections = connect(&config).await?;

        // Each read has a new snapshot, and fails on a standby. A pooler, though, may cache results,
        // and a connection from the application's pool may still be in a transaction.
        let info = info(connections.size).with_current_reads(!connections.pooled);
        let mut info = with_alias(info, &config);
        if let Some(id) = connections.store_id.as_deref() {
            info = info.with_store_id(id);
        }

        let setup = Setup {
            driver: connections.driver,
            is_shared: matches!(config.source, Source::Pool(_)),
            prepares: !connections.pooled,
            prepared: connections.prepared,
            listener: connections.listen.map(Listener::new),
            schema: config.schema,
            idle_ttl: config.idle_ttl,
        };
        Self::start(info, setup).await
    }

    pub(crate) async fn start(info: ProviderInfo, setup: Setup) -> Result<Self> {
        let store = Arc::new(Store::new(setup));
        store.set_clock().await?;
        store.sweep_at_start().await;
        Ok(Self { info, store })
    }
}

/// Describes a provider whose pool has this many connections.
pub(crate) fn info(connections: usize) -> ProviderInfo {
    ProviderInfo::new("postgres")
        .with_fencing(true)
        .with_metadata(true)
        .with_server_clock(true)
        .with_shared_locks(true)
        .with_semaphores(true)
        .with_concurrent_permits()
        .with_max_requests(connections.max(MIN_REQUESTS))
}

impl LockProvider for PostgresProvider {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(PostgresLock::new(Arc::clone(&self.store), claim))
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        Some(self)
    }

    fn as_list(&self) -> Option<&dyn List> {
        Some(self)
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        (self.store.version >= FIRST_WITH_RENEW_BATCH).then_some(self)
    }

    fn as_batch(&self) -> Option<&dyn Batch> {
        // While a commit waits for a standby, it keeps every key of its batch locked, even those
        // that other clients hold and want to release.
        let has_standby = self.store.has_standby.load(Ordering::Relaxed);
        (self.store.version >= FIRST_WITH_APPLY_BATCH && !has_standby).then_some(self)
    }

    fn as_revoke(&self) -> Option<&dyn Revoke> {
        Some(self)
    }

    fn as_values(&self) -> Option<&dyn Values> {
        // Offered even on an older schema, which may be upgraded while the provider is in use.
        Some(&*self.store)
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        Some(self)
    }
}

impl fmt::Debug for PostgresProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresProvider")
            .field("schema", &self.store.schema)
            .field("idle_connections", &self.store.driver.idle())
            .finish_non_exhaustive()
    }
}
