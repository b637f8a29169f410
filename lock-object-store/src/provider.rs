//! The provider and its factory.

use std::time::Duration;

use lock_core::backend::{Prefixed, ProviderFactory, ProviderInfo, require_runtime};
use lock_core::{LockKey, LockProvider, Result, forward};
use lock_register::{RegisterFactory, RegisterProvider};

use crate::clouds::SCHEMES;
use crate::config::ObjectStoreConfig;
use crate::register::Objects;

/// A lock provider that keeps one object per key in a bucket.
///
/// Clones share the same connections. See the [crate's documentation](crate) for an example.
#[derive(Clone, Debug)]
pub struct ObjectStoreProvider(Prefixed<RegisterProvider<Objects>>);

impl ObjectStoreProvider {
    /// Gets credentials, and checks the bucket with one request.
    ///
    /// A custom endpoint must also show that it enforces conditional writes, unless it has done so
    /// in the last 30 days. That takes a few seconds, and up to about 600 requests. If the user
    /// may not write, it is put off until the first write.
    ///
    /// # Errors
    ///
    /// * [`Unavailable`](lock_core::ErrorKind::Unavailable) if the store is unreachable.
    /// * [`Denied`](lock_core::ErrorKind::Denied) if credentials are missing or rejected.
    /// * [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if a setting is wrong, the bucket
    ///   is missing, or the server is not safe for locks.
    pub async fn connect(config: ObjectStoreConfig) -> Result<Self> {
        require_runtime()?;
        let objects = Objects::open(&config).await?;
        let opened = &objects.bucket.opened;
        let server = opened.endpoint.as_deref().unwrap_or(&opened.account);
        let ObjectStoreConfig { cloud, bucket, settings, .. } = &config;
        let id = format!("{} {server} {bucket}", cloud.dialect().name);
        let write_interval = objects.bucket.spacing.interval;
        let info = info(&config).with_store_id(id).with_write_interval(write_interval);

        let has_queue = has_queue(&config, write_interval);
        let provider = RegisterProvider::new(objects, info).with_values();
        let provider = if has_queue { provider.with_queue() } else { provider };
        Prefixed::new(provider, &settings.prefix).map(Self)
    }
}

/// A turn in the queue takes three writes, so it is off by default where writes are scarce.
fn has_queue(config: &ObjectStoreConfig, write_interval: Duration) -> bool {
    config.settings.queue.unwrap_or(write_interval.is_zero())
}

fn info(config: &ObjectStoreConfig) -> ProviderInfo {
    let ObjectStoreConfig { cloud, bucket, path, settings } = config;
    let name = cloud.dialect().name;
    let place = (name, cloud.account(), &settings.endpoint, bucket, path, &settings.prefix);
    let write_interval = cloud.write_interval(settings.endpoint.as_deref());
    settings.info(name).with_store_alias(place).with_write_interval(write_interval)
}

#[deny(clippy::missing_trait_methods)]
impl LockProvider for ObjectStoreProvider {
    forward!(|this| this.0 => LockProvider);
}

/// Returns the factory for the enabled clouds, to register with a
/// [`ProviderRegistry`](lock_core::registry::ProviderRegistry).
///
/// See [`ObjectStoreConfig::from_url`] for the URL format.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_object_store as object_store; }
/// use leasehold::registry::ProviderRegistry;
///
/// # async fn example() -> lock_core::Result<()> {
/// let registry = ProviderRegistry::new().register(leasehold::object_store::factory())?;
/// let locks = registry.connect("s3://my-bucket/locks").await?;
/// # Ok(())
/// # }
/// ```
pub fn factory() -> impl ProviderFactory {
    RegisterFactory::new(SCHEMES, ObjectStoreConfig::from_url, ObjectStoreProvider::connect)
        .lazy(|it| info(it).with_max_key_len(LockKey::MAX_LEN - it.settings.prefix.len()))
        .with_limits(lock_cloud::limits())
        .with_listing()
        .with_values()
        .with_queue_if(|config| {
            has_queue(config, config.cloud.write_interval(config.settings.endpoint.as_deref()))
        })
}
