//! The factory for `memory://` URLs.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use lock_core::__private::locked;
use lock_core::backend::{ProviderFactory, ProviderUrl};
use lock_core::{Error, ErrorKind, LockProvider, Result};

use crate::MemoryProvider;

/// Creates the factory for `memory://` URLs, for use with a
/// [`ProviderRegistry`](lock_core::registry::ProviderRegistry).
///
/// | URL | store |
/// |---|---|
/// | `memory://` | a new store for each connection |
/// | `memory://name` | one store per name, within this factory |
///
/// The URL takes no options.
///
/// # Examples
///
/// ```
/// use leasehold::registry::ProviderRegistry;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leasehold::Result<()> {
///
/// let registry = ProviderRegistry::new().register(leasehold::memory::factory())?;
/// let one = registry.connect("memory://scratch").await?;
/// let same = registry.connect("memory://scratch").await?;
/// let _held = one.lock("report").acquire().await?;
/// assert!(same.lock("report").try_acquire().await.is_err_and(|error| error.is_contended()));
/// # Ok(())
/// # }
/// ```
pub fn factory() -> MemoryFactory {
    MemoryFactory::default()
}

/// The factory for `memory://` URLs. See [`factory`] for details.
#[derive(Debug, Default)]
pub struct MemoryFactory {
    /// The named stores, which are never removed.
    named: Mutex<HashMap<String, MemoryProvider>>,
}

#[async_trait]
impl ProviderFactory for MemoryFactory {
    fn schemes(&self) -> &[&str] {
        &["memory"]
    }

    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        url.options(&[])?;

        let misconfigured = |message| Err(Error::new(ErrorKind::Misconfigured, message));
        if url.username().is_some() || url.password().is_some() {
            return misconfigured(
                "a memory store takes no user or password; write `memory://` or `memory://name`",
            );
        }
        if !matches!(url.path().as_str(), "" | "/") {
            return misconfigured(
                "a memory store has no path; write `memory://` or `memory://name`",
            );
        }

        Ok(match url.hosts() {
            [] => Arc::new(MemoryProvider::new()),
            [(name, None)] => {
                let mut named = locked(&self.named);
                Arc::new(named.entry(name.clone()).or_default().clone())
            }
            _ => {
                return misconfigured(
                    "a memory store has at most one name and no port; write `memory://name`",
                );
            }
        })
    }
}
