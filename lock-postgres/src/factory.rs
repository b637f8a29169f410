//! The factory that makes this provider available to a registry.

use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{ProviderFactory, ProviderInfo, ProviderUrl};
use lock_core::{Capabilities, Capability, LockProvider, Result};

use crate::config::PostgresConfig;
use crate::config::identity::with_alias;
use crate::provider::{PostgresProvider, info};

/// Returns the factory to register with a
/// [`ProviderRegistry`](lock_core::registry::ProviderRegistry).
///
/// It accepts the URLs that [`PostgresConfig::from_url`] documents.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_postgres as postgres; }
/// use leasehold::registry::ProviderRegistry;
///
/// # async fn example() -> lock_core::Result<()> {
/// let registry = ProviderRegistry::new().register(leasehold::postgres::factory())?;
/// let locks = registry.connect("postgres://app@db-1/app?migrate=on").await?;
/// # Ok(())
/// # }
/// ```
pub fn factory() -> PostgresFactory {
    PostgresFactory
}

/// Creates providers for `postgres://` and `postgresql://` URLs. See [`factory`].
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_core::*; pub use lock_postgres as postgres; }
/// use leasehold::backend::ProviderFactory;
///
/// assert!(leasehold::postgres::factory().schemes().contains(&"postgres"));
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct PostgresFactory;

#[async_trait]
impl ProviderFactory for PostgresFactory {
    fn schemes(&self) -> &[&str] {
        &["postgres", "postgresql"]
    }

    fn aliases(&self) -> &[(&str, &str)] {
        &[
            ("psql", "postgres"),
            ("pgsql", "postgres"),
            ("postgis", "postgres"),
            ("postgresql+psycopg", "postgres"),
            ("postgresql+psycopg2", "postgres"),
            ("postgresql+asyncpg", "postgres"),
            ("postgresql+pg8000", "postgres"),
        ]
    }

    fn describe(&self, url: &ProviderUrl) -> Result<Option<(ProviderInfo, Capabilities)>> {
        use Capability::{FencingFloor, HandOver, Hints, Inspect, List, Queue, Revoke, Values};
        let config = PostgresConfig::from_url(url)?;
        // Without `listen`, it takes a connection to find out whether notifications work.
        let listens = config.listen.as_ref().map(|_| [Hints, Queue]);
        let traits = [FencingFloor, HandOver, Inspect, List, Revoke, Values].into_iter();
        let traits = traits.chain(listens.into_iter().flatten());
        Ok(Some((with_alias(info(config.connections), &config), traits.collect())))
    }

    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        Ok(Arc::new(PostgresProvider::connect(PostgresConfig::from_url(url)?).await?))
    }
}
