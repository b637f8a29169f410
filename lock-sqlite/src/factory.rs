//! The factory for `sqlite://` URLs.

use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{ProviderFactory, ProviderInfo, ProviderUrl};
use lock_core::{Capabilities, Error, LockProvider, Result};
use lock_register::RegisterFactory;

use crate::provider::{SqliteProvider, info, store_name};

/// Returns the factory to register with a
/// [`ProviderRegistry`](lock_core::registry::ProviderRegistry).
///
/// It accepts URLs with an absolute path, such as `sqlite:///var/lib/app/locks.db`.
///
/// # Examples
///
/// ```no_run
/// use lock_core::registry::ProviderRegistry;
///
/// # async fn example() -> lock_core::Result<()> {
/// let registry = ProviderRegistry::new().register(lock_sqlite::factory())?;
/// let locks = registry.connect("sqlite:///var/lib/app/locks.db").await?;
/// # Ok(())
/// # }
/// ```
pub fn factory() -> SqliteFactory {
    SqliteFactory
}

/// Opens the file named by a `sqlite://` URL. See [`factory`].
///
/// # Examples
///
/// ```
/// use lock_core::backend::ProviderFactory;
///
/// assert_eq!(lock_sqlite::factory().schemes(), ["sqlite"]);
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct SqliteFactory;

#[async_trait]
impl ProviderFactory for SqliteFactory {
    fn schemes(&self) -> &[&str] {
        &["sqlite"]
    }

    fn aliases(&self) -> &[(&str, &str)] {
        &[("sqlite3", "sqlite")]
    }

    fn describe(&self, url: &ProviderUrl) -> Result<Option<(ProviderInfo, Capabilities)>> {
        generic().describe(url)
    }

    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        generic().connect(url).await
    }
}

fn generic() -> RegisterFactory<String> {
    RegisterFactory::new(SqliteFactory.schemes(), path, SqliteProvider::open)
        .lazy(|path| info().with_store_alias(store_name(path.as_ref())))
        .with_listing()
        .with_values()
}

/// Extracts the file's path from a URL.
fn path(url: &ProviderUrl) -> Result<String> {
    url.options(&[])?;
    if !url.hosts().is_empty()
        || url.username().is_some()
        || url.path().trim_matches('/').is_empty()
    {
        let message = "expected a SQLite URL with no host and an absolute path after three \
                       slashes, such as `sqlite:///var/lib/app/locks.db`";
        return Err(Error::misconfigured(message));
    }
    Ok(url.path())
}
