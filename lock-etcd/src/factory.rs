//! The factory for `etcd://` URLs.

use std::sync::Arc;

use lock_core::backend::{ProviderFactory, ProviderInfo, ProviderUrl, async_trait};
use lock_core::{Capabilities, Capability, LockProvider, Result};

use crate::config::EtcdConfig;
use crate::provider::{EtcdProvider, info};

/// Returns the factory to register with a
/// [`ProviderRegistry`](lock_core::registry::ProviderRegistry).
///
/// See [`EtcdConfig::from_url`] for the URL format.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_etcd as etcd; }
/// use leasehold::registry::ProviderRegistry;
///
/// # async fn example() -> lock_core::Result<()> {
/// let registry = ProviderRegistry::new().register(leasehold::etcd::factory())?;
/// let locks = registry.connect("etcd://etcd-1:2379,etcd-2:2379,etcd-3:2379?prefix=locks/").await?;
/// # Ok(())
/// # }
/// ```
pub fn factory() -> EtcdFactory {
    EtcdFactory
}

/// Creates providers from `etcd://` and `etcds://` URLs. See [`factory`].
#[derive(Clone, Copy, Debug, Default)]
pub struct EtcdFactory;

#[async_trait]
impl ProviderFactory for EtcdFactory {
    fn schemes(&self) -> &[&str] {
        &["etcd", "etcds"]
    }

    fn has_prefixes(&self) -> bool {
        true
    }

    fn describe(&self, url: &ProviderUrl) -> Result<Option<(ProviderInfo, Capabilities)>> {
        use Capability::{Hints, Inspect, List, Queue, Revoke, Values};
        let traits = Capabilities::from_iter([Hints, Inspect, List, Queue, Revoke, Values]);
        Ok(Some((info(&EtcdConfig::from_url(url)?), traits)))
    }

    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        Ok(Arc::new(EtcdProvider::connect(EtcdConfig::from_url(url)?).await?))
    }
}
