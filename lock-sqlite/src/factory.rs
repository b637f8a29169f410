//! The factory for `sqlite://` URLs.

use lock_core::backend::{ProviderFactory, ProviderUrl};
use lock_core::{Error, Result};
use lock_register::RegisterFactory;

use crate::host::require_supported_system;
use crate::provider::{SqliteProvider, info, store_name};
use crate::register::limits;

/// Returns the factory to register with a
/// [`ProviderRegistry`](lock_core::registry::ProviderRegistry).
///
/// It accepts URLs with an absolute path, such as `sqlite:///var/lib/app/locks.db`. The option
/// `queue=off` makes waiters poll, instead of serving them in arrival order.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_sqlite as sqlite; }
/// use leasehold::registry::ProviderRegistry;
///
/// # async fn example() -> lock_core::Result<()> {
/// let registry = ProviderRegistry::new().register(leasehold::sqlite::factory())?;
/// let locks = registry.connect("sqlite:///var/lib/app/locks.db").await?;
/// # Ok(())
/// # }
/// ```
pub fn factory() -> impl ProviderFactory {
    RegisterFactory::new(&["sqlite"], parse, open)
        .with_aliases(&[("sqlite3", "sqlite")])
        .lazy(|config| info().with_store_alias(store_name(config.path.as_ref())))
        .with_limits(limits())
        .with_queue_if(|config| config.queue)
        .with_listing()
        .with_values()
}

/// The contents of a URL.
struct Config {
    path: String,
    queue: bool,
}

async fn open(config: Config) -> Result<SqliteProvider> {
    let provider = SqliteProvider::open_without_queue(config.path).await?;
    Ok(if config.queue { provider.with_queue() } else { provider })
}

fn parse(url: &ProviderUrl) -> Result<Config> {
    // This comes first, because advice about the URL would be of no use.
    require_supported_system()?;

    let options = url.options_or(&["queue"], &[("mode", "mode")])?;
    let queue = options.switch("queue")?.unwrap_or(true);
    // sqlx needs this option to create the file.
    if options.get("mode").is_some_and(|mode| mode != "rwc") {
        return Err(Error::misconfigured("the file is always created and written; remove `mode`"));
    }

    if !url.hosts().is_empty()
        || url.username().is_some()
        || url.path().trim_matches('/').is_empty()
    {
        let message = "expected a SQLite URL with no host and an absolute path after three \
                       slashes, such as `sqlite:///var/lib/app/locks.db`";
        return Err(Error::misconfigured(message));
    }
    Ok(Config { path: url.path(), queue })
}
