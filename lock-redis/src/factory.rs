//! The factory that connects to Redis URLs for a registry.

use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{ProviderFactory, ProviderInfo, ProviderUrl};
use lock_core::{Capabilities, LockProvider, Result};

use crate::config::RedisConfig;
use crate::provider::{RedisProvider, describe};
use crate::redlock::RedlockConfig;

/// Returns the factory to register with a
/// [`ProviderRegistry`](lock_core::registry::ProviderRegistry).
///
/// It accepts the URLs documented on [`RedisConfig::from_url`] and [`RedlockConfig::from_url`].
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_redis as redis; }
/// use leasehold::registry::ProviderRegistry;
///
/// # async fn example() -> lock_core::Result<()> {
/// let registry = ProviderRegistry::new().register(leasehold::redis::factory())?;
/// let locks = registry.connect("redis://db-1/?prefix=app:").await?;
/// # Ok(())
/// # }
/// ```
pub fn factory() -> RedisFactory {
    RedisFactory
}

/// Creates providers from Redis URLs. See [`factory`] for an example.
#[derive(Clone, Copy, Debug, Default)]
pub struct RedisFactory;

#[async_trait]
impl ProviderFactory for RedisFactory {
    fn has_prefixes(&self) -> bool {
        true
    }

    fn schemes(&self) -> &[&str] {
        &[
            "redis",
            "rediss",
            "redis+unix",
            "redis+sentinel",
            "rediss+sentinel",
            "redis+cluster",
            "rediss+cluster",
            "redlock",
            "redlocks",
        ]
    }

    fn aliases(&self) -> &[(&str, &str)] {
        &[
            ("valkey", "redis"),
            ("valkeys", "rediss"),
            ("redis+tls", "rediss"),
            ("redis+ssl", "rediss"),
            ("unix", "redis+unix"),
            ("redis+socket", "redis+unix"),
            ("redis-socket", "redis+unix"),
            ("valkey+unix", "redis+unix"),
        ]
    }

    fn describe(&self, url: &ProviderUrl) -> Result<Option<(ProviderInfo, Capabilities)>> {
        Ok(Some(match url.scheme() {
            "redlock" | "redlocks" => RedlockConfig::from_url(url)?.describe()?,
            _ => describe(&RedisConfig::from_url(url)?),
        }))
    }

    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        Ok(match url.scheme() {
            "redlock" | "redlocks" => Arc::new(RedlockConfig::from_url(url)?.connect().await?),
            _ => Arc::new(RedisProvider::connect(RedisConfig::from_url(url)?).await?),
        })
    }
}
