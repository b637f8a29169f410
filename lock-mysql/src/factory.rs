//! The factory for `mysql://` URLs.

use lock_core::backend::ProviderFactory;
use lock_register::RegisterFactory;

use crate::config::MysqlConfig;
use crate::identity::info;
use crate::provider::MysqlProvider;
use crate::register::limits;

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
pub fn factory() -> impl ProviderFactory {
    RegisterFactory::new(&["mysql", "mariadb"], MysqlConfig::from_url, MysqlProvider::connect)
        .with_aliases(&[
            ("mysql2", "mysql"),
            ("mysql+pymysql", "mysql"),
            ("mysql+mysqldb", "mysql"),
        ])
        .lazy(|config| info(config, config.server()))
        .with_limits(limits())
        .with_queue_if(|config| config.queue)
        .with_listing()
        .with_values()
}
