//! The factory for `mysql://` URLs.

use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{ProviderFactory, ProviderInfo, ProviderUrl};
use lock_core::{Capabilities, LockProvider, Result};
use lock_register::RegisterFactory;

use crate::config::MysqlConfig;
use crate::identity::info;
use crate::provider::MysqlProvider;

/// Returns the factory to register with a
/// [`ProviderRegistry`](lock_core::registry::ProviderRegistry).
///
/// See [`MysqlConfig::from_url`] for the URL format.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_mysql as mysql; }
/// use leasehold::registry::ProviderRegistry;
///
/// # async fn example() -> lock_core::Result<()> {
/// let registry = ProviderRegistry::new().register(leasehold::mysql::factory())?;
/// let locks = registry.connect("mysql://app@db-1/app?migrate=on").await?;
/// # Ok(())
/// # }
/// ```
pub fn factory() -> MysqlFactory {
    MysqlFactory
}

/// Creates providers from `mysql://` and `mariadb://` URLs. See [`factory`].
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_core::*; pub use lock_mysql as mysql; }
/// use leasehold::backend::ProviderFactory;
///
/// assert_eq!(leasehold::mysql::factory().schemes(), ["mysql", "mariadb"]);
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct MysqlFactory;

#[async_trait]
impl ProviderFactory for MysqlFactory {
    fn schemes(&self) -> &[&str] {
        &["mysql", "mariadb"]
    }

    fn aliases(&self) -> &[(&str, &str)] {
        &[("mysql2", "mysql"), ("mysql+pymysql", "mysql"), ("mysql+mysqldb", "mysql")]
    }

    fn describe(&self, url: &ProviderUrl) -> Result<Option<(ProviderInfo, Capabilities)>> {
        generic().describe(url)
    }

    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        generic().connect(url).await
    }
}

fn generic() -> RegisterFactory<MysqlConfig> {
    RegisterFactory::new(MysqlFactory.schemes(), MysqlConfig::from_url, MysqlProvider::connect)
        .lazy(|config| info(config, config.server()))
        .with_queue_if(|config| config.queue)
        .with_listing()
        .with_values()
}
