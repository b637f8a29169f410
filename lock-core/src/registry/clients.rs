//! The connected clients of a configuration.

use std::collections::BTreeMap;

use super::config::unknown_name;
use crate::client::LockClient;
use crate::error::{Error, Result};
use crate::text::listed;

/// The clients created from a [`LocksConfig`](super::LocksConfig), keyed by provider name.
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_core::*; pub fn registry() -> registry::ProviderRegistry {
/// #     registry::ProviderRegistry::new().replacing(lock_memory::factory()) } }
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// use leasehold::registry::{LocksConfig, ProviderConfig};
///
/// let config = LocksConfig::new()
///     .with("jobs", ProviderConfig::new("memory://"))
///     .with("cache", ProviderConfig::new("memory://"))
///     .with_default("jobs");
/// let registry = leasehold::registry();
/// let clients = registry.connect_all(&config).await?;
/// clients.get("cache")?.lock("k").acquire().await?.release().await?;
/// let unknown = clients.get("jbos").unwrap_err();
/// assert!(unknown.to_string().contains("no provider is named `jbos`; available: cache, jobs"));
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct Clients {
    pub(super) clients: BTreeMap<String, LockClient>,
    pub(super) default: Option<String>,
}

impl Clients {
    /// Returns the client with this name.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) if there is no such
    /// client. The message lists the known names or, if there are none, explains how to add one.
    pub fn get(&self, name: &str) -> Result<&LockClient> {
        if self.clients.is_empty() {
            return Err(no_provider());
        }
        self.clients.get(name).ok_or_else(|| unknown_name(name, self.clients.keys()))
    }

    /// Returns the default client.
    ///
    /// If there is only one client, it is the default.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) unless there is
    /// exactly one client or a default was configured.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::registry::{LocksConfig, ProviderRegistry};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let registry = ProviderRegistry::new().register(lock_memory::factory())?;
    /// let config = LocksConfig::from_vars([("LOCK_JOBS_URL", "memory://")])?;
    /// let clients = registry.connect_all(&config).await?;
    /// let locks = clients.default_client()?; // the only client
    /// locks.lock("invoice/42").acquire().await?.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn default_client(&self) -> Result<&LockClient> {
        match &self.default {
            Some(name) => self.get(name),
            None => Err(no_default(self.names())),
        }
    }

    /// Iterates over the client names in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.clients.keys().map(String::as_str)
    }

    /// Iterates over the names and clients, sorted by name.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::registry::{LocksConfig, ProviderRegistry};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let registry = ProviderRegistry::new().register(lock_memory::factory())?;
    /// let config = LocksConfig::from_vars([("LOCK_JOBS_URL", "memory://")])?;
    /// let clients = registry.connect_all(&config).await?;
    /// for (name, locks) in clients.iter() {
    ///     println!("{name}: {}", locks.capabilities());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn iter(&self) -> impl Iterator<Item = (&str, &LockClient)> {
        self.clients.iter().map(|(name, client)| (name.as_str(), client))
    }

    /// Waits for every client to finish its background work, like [`LockClient::drain`].
    ///
    /// Await this before the process exits, and wrap it in a timeout. The clients work in parallel,
    /// so a store that is down does not delay the releases on the others.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The background work continues.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::registry::Clients;
    /// use std::time::Duration;
    ///
    /// async fn shut_down(clients: &Clients) {
    ///     if tokio::time::timeout(Duration::from_secs(5), clients.drain()).await.is_err() {
    ///         eprintln!("some keys stay locked until their TTL expires");
    ///     }
    /// }
    /// ```
    pub async fn drain(&self) {
        // Draining only waits, so doing it in turn takes no longer than the slowest client.
        for client in self.clients.values() {
            client.drain().await;
        }
    }
}

/// Builds the error for a configuration with these providers but no default.
pub(super) fn no_default<'a>(names: impl Iterator<Item = &'a str>) -> Error {
    let mut names = names.peekable();
    if names.peek().is_none() {
        return no_provider();
    }
    Error::misconfigured(format!(
        "no default provider is configured; choose one of: {} (with `LOCK_DEFAULT`, or `default` \
         in the configuration file)",
        listed(names)
    ))
}

fn no_provider() -> Error {
    Error::misconfigured(
        "no provider is configured; set a variable of the form `LOCK_<NAME>_URL` with a name of \
         your choice, such as `LOCK_JOBS_URL`, or add a provider to the configuration",
    )
}
