//! The factory for `mysql://` URLs.

use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{ProviderFactory, ProviderInfo, ProviderUrl};
use lock_core::{Capabilities, Capability, LockProvider, Result};
use lock_register::Limits;

use crate::config::{MysqlConfig, Source};
use crate::identity::with_alias;
use crate::provider::{MysqlProvider, info};

/// Returns the factory to register with a
/// [`ProviderRegistry`](lock_core::registry::ProviderRegistry).
///
/// See [`MysqlConfig::from_url`] for the URL format.
///
/// # Examples
///
/// ```no_run
/// use lock_core::registry::ProviderRegistry;
///
/// # async fn example() -> lock_core::Result<()> {
/// let registry = ProviderRegistry::new().register(lock_mysql::factory())?;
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
/// use lock_core::backend::ProviderFactory;
///
/// assert_eq!(lock_mysql::factory().schemes(), ["mysql", "mariadb"]);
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
        let config = MysqlConfig::from_url(url)?;
        let mut info = info(config.connections);
        if let Source::Server(server) = &config.source {
            info = with_alias(info, server);
        }
        let (info, traits) = lock_register::describe_listing(info, Limits::default());
        Ok(Some((info, traits.iter().chain([Capability::Values]).collect())))
    }

    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        Ok(Arc::new(MysqlProvider::connect(MysqlConfig::from_url(url)?).await?))
    }
}
