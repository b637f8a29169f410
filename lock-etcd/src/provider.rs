//! The provider, and the checks it makes when connecting.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{
    Batch, Claim, Examine, Inspect, Limit, List, ProviderInfo, RenewBatch, Revoke, Values,
    require_runtime,
};
use lock_core::connection::timed_out;
use lock_core::{Lock, LockProvider, Result};
use tokio::time::{Instant, sleep, timeout};

use crate::config::EtcdConfig;
use crate::net::error::Reason;
use crate::net::proto::Header;
use crate::ops::{EtcdLock, Store};

/// Every attempt reads all claims on its key, so the cost of filling a semaphore is quadratic.
const MAX_PERMITS: u32 = 256;

/// A lock provider backed by an etcd cluster.
///
/// Clones share the same connection.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_etcd as etcd; }
/// use leasehold::LockClient;
/// use leasehold::etcd::{EtcdConfig, EtcdProvider};
///
/// # async fn example() -> lock_core::Result<()> {
/// let config = EtcdConfig::new(["etcd-1:2379", "etcd-2:2379", "etcd-3:2379"]).prefix("locks/");
/// let locks = LockClient::new(EtcdProvider::connect(config).await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct EtcdProvider {
    store: Arc<Store>,
    info: ProviderInfo,
}

impl EtcdProvider {
    /// Connects to a member of the cluster, and checks that the user can read under the prefix.
    ///
    /// # Errors
    ///
    /// * [`Unavailable`](lock_core::ErrorKind::Unavailable) if no member responds, the cluster has
    ///   no leader, or the only member that responds may have lost its data.
    /// * [`Denied`](lock_core::ErrorKind::Denied) if etcd rejects the login, or the user lacks
    ///   permission.
    /// * [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if a setting or a certificate is
    ///   wrong.
    pub async fn connect(config: EtcdConfig) -> Result<Self> {
        require_runtime()?;
        config.check()?;
        let store = Store::new(&config)?;
        let cluster = prepare_despite_elections(&store, config.connect_timeout).await?.cluster_id;
        let info = info(&config).with_store_id(format!("etcd cluster {cluster:x}"));
        Ok(Self { store: Arc::new(store), info })
    }
}

/// Connects, and tries again within `limit` while the members respond but cannot serve requests.
async fn prepare_despite_elections(store: &Store, limit: Duration) -> Result<Header> {
    const PAUSE: Duration = Duration::from_millis(250);

    let prepare = async || {
        let connection = store.client.connection().await?;
        let (prepared, ()) =
            tokio::join!(timeout(limit, store.prepare()), Store::warn_if_outdated(&connection));
        prepared.map_err(|_| timed_out())?
    };
    let is_electing =
        |error: &_| matches!(Reason::of(error), Some(Reason::NoLeader | Reason::MemberFailed));

    let began = Instant::now();
    let mut result = prepare().await;

    let remaining = limit.saturating_sub(began.elapsed());
    let repeat = async {
        while result.as_ref().is_err_and(is_electing) {
            sleep(PAUSE).await;
            result = prepare().await;
        }
    };
    // The last error says more than a timeout would.
    let _ = timeout(remaining, repeat).await;
    result
}

/// Describes the provider as far as that is possible without connecting.
pub(crate) fn info(config: &EtcdConfig) -> ProviderInfo {
    let info = ProviderInfo::new("etcd")
        .with_lasting_places()
        .with_fencing(true)
        .with_metadata(true)
        .with_server_clock(true)
        .with_shared_locks(true)
        .with_semaphores(true)
        .with_concurrent_permits()
        // Every read is linearizable.
        .with_current_reads(true)
        .with_ttl_granularity(Duration::from_secs(1))
        // The minimum TTL is one more second, and etcd looks for expired leases twice a second.
        .with_expiry_delay(Duration::from_secs(2))
        .with_max_holders(Limit::new(MAX_PERMITS).unwrap_or(Limit::MAX))
        .with_max_requests(config.max_requests);
    config.endpoints.iter().fold(info, |info, endpoint| info.with_store_alias(("etcd", endpoint)))
}

impl LockProvider for EtcdProvider {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(EtcdLock::new(Arc::clone(&self.store), claim))
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        Some(&*self.store)
    }

    fn as_list(&self) -> Option<&dyn List> {
        Some(&*self.store)
    }

    fn as_revoke(&self) -> Option<&dyn Revoke> {
        Some(&*self.store)
    }

    fn as_values(&self) -> Option<&dyn Values> {
        Some(&*self.store)
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        Some(&*self.store)
    }

    fn as_batch(&self) -> Option<&dyn Batch> {
        Some(&*self.store)
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        Some(&*self.store)
    }
}

impl fmt::Debug for EtcdProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdProvider").field("keys", &self.store.keys).finish_non_exhaustive()
    }
}
