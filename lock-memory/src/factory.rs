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
/// The URL takes no options. These stores lack
/// [`CrossProcess`](lock_core::Capability::CrossProcess), so to test code that requires it, supply
/// a stand-in with [`MemoryFactory::with_provider`].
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
    named: Mutex<HashMap<String, Arc<dyn LockProvider>>>,
}

impl MemoryFactory {
    /// Makes `memory://name` connect to `provider`, for testing code that selects its store by URL.
    ///
    /// The provider can be of any type, such as a [stand-in](crate::MemoryBuilder::as_stand_in)
    /// inside [`Faults`](crate::Faults). It replaces any earlier one with that name, and other URLs
    /// are unaffected. Connecting sends no request, so it succeeds even if the provider is down.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`] if `name` cannot follow `memory://` in a URL.
    ///
    /// # Examples
    ///
    /// ```
    /// use leasehold::Capability;
    /// use leasehold::memory::{self, Faults, MemoryProvider};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> leasehold::Result<()> {
    ///
    /// let faults = Faults::new();
    /// let store = faults.around(MemoryProvider::builder().as_stand_in().build());
    /// let factory = memory::factory().with_provider("jobs", store)?;
    /// let registry = leasehold::registry().replacing(factory);
    ///
    /// let locks = registry.connect("memory://jobs").await?;
    /// locks.require([Capability::CrossProcess])?;
    /// faults.set_down(true);
    /// assert!(locks.lock("report").acquire().await.unwrap_err().is_unavailable());
    /// # Ok(())
    /// # }
    /// ```
    pub fn with_provider(self, name: &str, provider: impl LockProvider) -> Result<Self> {
        // A name that no URL reaches would leave the test running on an ordinary store.
        let url = ProviderUrl::parse(&format!("memory://{name}"));
        if !url.is_ok_and(|url| matches!(url.hosts(), [(host, None)] if host == name)) {
            return Err(Error::new(
                ErrorKind::Misconfigured,
                "invalid name for a memory store; pass only the name, such as `jobs` for \
                 `memory://jobs`",
            ));
        }

        locked(&self.named).insert(name.to_owned(), Arc::new(provider));
        Ok(self)
    }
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
                let store = named.entry(name.clone());
                Arc::clone(store.or_insert_with(|| Arc::new(MemoryProvider::new())))
            }
            _ => {
                return misconfigured(
                    "a memory store has at most one name and no port; write `memory://name`",
                );
            }
        })
    }
}
