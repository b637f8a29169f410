//! Choosing providers by name or URL at startup.

mod clients;
pub(crate) mod config;
#[cfg(feature = "serde")]
mod deserialize;
mod env;
mod near_miss;
mod variables;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

pub use self::clients::Clients;
pub use self::config::{LocksConfig, ProviderConfig};

use self::clients::no_default;
use crate::backend::{Deferred, LockProvider, Prefixed, ProviderFactory, ProviderUrl};
use crate::client::{ClientBuilder, LockClient};
use crate::error::{Error, ErrorKind, Operation, Result};
use crate::text::listed;

/// Connects to stores by URL, using the factories that the application has registered.
///
/// There is no global registry; each application builds its own.
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_core::*; pub fn registry() -> registry::ProviderRegistry {
/// #     registry::ProviderRegistry::new().replacing(lock_memory::factory()) } }
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// let registry = leasehold::registry();
/// let locks = registry.connect("memory://").await?;
/// let guard = locks.lock("invoice/42").acquire().await?;
/// guard.release().await?;
///
/// let unknown = registry.connect("memroy://").await.unwrap_err();
/// assert!(unknown.to_string().contains("no provider for the scheme `memroy`; available: memory"));
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Debug, Default)]
pub struct ProviderRegistry {
    factories: BTreeMap<String, Arc<dyn ProviderFactory>>,
    /// Why a scheme has no factory, for those where the reason is known.
    disabled: BTreeMap<String, String>,
}

impl ProviderRegistry {
    /// Creates an empty registry.
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a backend's factory.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`] if one of its schemes
    /// is already registered. Use [`replacing`](ProviderRegistry::replacing) to override an
    /// existing factory.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use {lock_core::*, lock_memory as memory}; }
    /// use leasehold::registry::ProviderRegistry;
    ///
    /// let registry = ProviderRegistry::new().register(leasehold::memory::factory())?;
    /// let twice = registry.register(leasehold::memory::factory());
    /// assert!(twice.unwrap_err().to_string().contains("the scheme `memory` is registered twice"));
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn register(mut self, factory: impl ProviderFactory) -> Result<Self> {
        let factory: Arc<dyn ProviderFactory> = Arc::new(factory);
        for scheme in factory.schemes() {
            if let Some(other) = self.factories.insert((*scheme).into(), Arc::clone(&factory)) {
                return Err(Error::misconfigured(format!(
                    "the scheme `{scheme}` is registered twice, by {other:?} and {factory:?}; use \
                     `replacing` to replace the first"
                )));
            }
        }
        Ok(self)
    }

    /// Registers a backend's factory, replacing any others for the same schemes.
    ///
    /// To test startup code, pass a factory from `MemoryFactory::with_provider` in `lock-memory`,
    /// which puts the test's own provider behind a URL.
    #[must_use]
    pub fn replacing(mut self, factory: impl ProviderFactory) -> Self {
        let factory: Arc<dyn ProviderFactory> = Arc::new(factory);
        for scheme in factory.schemes() {
            self.factories.insert((*scheme).into(), Arc::clone(&factory));
        }
        self
    }

    /// Makes URLs with these schemes fail with `reason`, removing any factory registered for them.
    ///
    /// A factory registered later enables its schemes again.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_core::*; pub fn registry() -> registry::ProviderRegistry {
    /// #     registry::ProviderRegistry::new().replacing(lock_memory::factory()) } }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// let registry = leasehold::registry();
    /// let production = registry.disable(&["memory"], "replicas must share a store");
    /// let error = production.connect("memory://").await.unwrap_err();
    /// assert!(error.to_string().contains("replicas must share a store"));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn disable(mut self, schemes: &[&str], reason: &str) -> Self {
        for scheme in schemes {
            self.factories.remove(*scheme);
            self.disabled.insert((*scheme).into(), reason.into());
        }
        self
    }

    /// Iterates over the registered schemes in sorted order.
    pub fn schemes(&self) -> impl Iterator<Item = &str> {
        self.factories.keys().map(String::as_str)
    }

    /// Connects to the store at a URL and returns a client with the default settings.
    ///
    /// To customize the client, pass the result of [`provider`](ProviderRegistry::provider) to
    /// [`LockClient::builder`] instead.
    ///
    /// # If the store is down
    ///
    /// By default connecting fails, so that a wrong setting is caught at startup. With
    /// `connect=lazy` in the URL, the connection is made on the first request instead, and that
    /// request reports any problem. The client then has only the
    /// [capabilities](LockClient::capabilities) that can be determined from the URL. A store
    /// supports lazy connections if its factory implements [`describe`](ProviderFactory::describe).
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`ErrorKind::Misconfigured`] | the URL is malformed, or its scheme or an option is unknown; the message lists the known ones |
    /// | [`ErrorKind::Invalid`] | the store does not support the [default TTL](LockClient::DEFAULT_TTL) |
    /// | any other | the factory failed to connect |
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes any connections that it has opened.
    pub async fn connect(&self, url: &str) -> Result<LockClient> {
        let url = ProviderUrl::parse(url)?;
        let client = ClientBuilder::new(self.connect_provider(&url).await?).build();
        client.map_err(|error| connecting(&url, error))
    }

    /// Connects to the store at a URL and returns its provider, for use with
    /// [`LockClient::builder`].
    ///
    /// # Errors
    ///
    /// Fails like [`connect`](ProviderRegistry::connect), except that the default TTL is not
    /// checked.
    ///
    /// # Cancel safety
    ///
    /// See [`connect`](ProviderRegistry::connect).
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_core::*; pub fn registry() -> registry::ProviderRegistry {
    /// #     registry::ProviderRegistry::new().replacing(lock_memory::factory()) } }
    /// use leasehold::{Capability, LockClient};
    /// use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// let registry = leasehold::registry();
    /// let provider = registry.provider("memory://").await?;
    /// let locks = LockClient::builder(provider)
    ///     .require([Capability::Fencing])
    ///     .ttl(Duration::from_secs(10))
    ///     .build()?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn provider(&self, url: &str) -> Result<Arc<dyn LockProvider>> {
        self.connect_provider(&ProviderUrl::parse(url)?).await
    }

    /// Like [`provider`](ProviderRegistry::provider), but for a configuration, whose credentials
    /// may come from a [callback](ProviderConfig::with_credentials) or a file.
    ///
    /// # Errors
    ///
    /// See [`provider`](ProviderRegistry::provider).
    ///
    /// # Cancel safety
    ///
    /// See [`connect`](ProviderRegistry::connect).
    pub async fn provider_for(&self, config: &ProviderConfig) -> Result<Arc<dyn LockProvider>> {
        self.connect_provider(&config.provider_url()?).await
    }

    async fn connect_provider(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        let (factory, own) = self.factory_for(url)?;
        let connected = if factory.has_prefixes() {
            connect(factory, &own).await
        } else {
            connect_prefixed(factory, &own).await
        };
        connected.map_err(|error| connecting(url, error))
    }

    /// Returns the factory for a URL, and the URL with any scheme alias resolved.
    fn factory_for(&self, url: &ProviderUrl) -> Result<(&Arc<dyn ProviderFactory>, ProviderUrl)> {
        if let Some(factory) = self.factories.get(url.scheme()) {
            return Ok((factory, url.clone()));
        }
        let mut aliases = self.factories.values().flat_map(|factory| factory.aliases());
        let alias = aliases.find(|(other, _)| *other == url.scheme());
        let scheme = alias.map_or(url.scheme(), |(_, own)| own);
        if let Some(factory) = self.factories.get(scheme) {
            return Ok((factory, url.with_scheme(scheme)?));
        }
        let remedy = match self.disabled.get(scheme) {
            Some(reason) => reason.clone(),
            None => format!("available: {}", listed(self.schemes())),
        };
        Err(Error::misconfigured(format!(
            "no provider for the scheme `{}`; {remedy}",
            url.scheme()
        )))
    }

    /// Connects to the [default provider](LocksConfig::default_name) of a configuration, and to
    /// none of the others.
    ///
    /// # Errors
    ///
    /// Fails like [`connect_all`](ProviderRegistry::connect_all), or with
    /// [`ErrorKind::Misconfigured`] if there is no default.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes any connections that it has opened.
    pub async fn connect_default(&self, config: &LocksConfig) -> Result<LockClient> {
        config.check()?;
        let default = config.iter().find(|(name, _)| Some(*name) == config.default_name());
        let (name, entry) = default.ok_or_else(|| no_default(config.names()))?;
        self.connect_named(name, entry, |builder| builder).await
    }

    /// Connects to every provider in a configuration.
    ///
    /// This detects invalid providers at startup. An empty configuration yields no clients, and
    /// [`Clients`] reports the missing configuration when one is requested.
    ///
    /// If a store is visible only to this process, as `memory://` is, its client logs one warning
    /// when a job or an election uses it. To reject such a store instead, require
    /// [`CrossProcess`](crate::Capability::CrossProcess) in
    /// [`connect_all_with`](ProviderRegistry::connect_all_with).
    ///
    /// # Errors
    ///
    /// Returns any error from [`LocksConfig::check`], or any error from
    /// [`connect`](ProviderRegistry::connect) as the source of an error that names the provider,
    /// the field, and the variable that set it. Format it with `{:#}` to see both.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes any connections that it has opened.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_core::*; pub fn registry() -> registry::ProviderRegistry {
    /// #     registry::ProviderRegistry::new().replacing(lock_memory::factory()) } }
    /// use leasehold::registry::LocksConfig;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// let config = LocksConfig::from_vars([("LOCK_JOBS_URL", "memory://")])?;
    /// let registry = leasehold::registry();
    /// let clients = registry.connect_all(&config).await?;
    /// clients.get("jobs")?.lock("invoice/42").acquire().await?.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connect_all(&self, config: &LocksConfig) -> Result<Clients> {
        self.connect_all_with(config, |_, builder| builder).await
    }

    /// Like [`connect_all`](ProviderRegistry::connect_all), but lets you customize each client.
    ///
    /// `customize` is called with each provider's name and a builder that already has the
    /// configured settings applied.
    ///
    /// # Errors
    ///
    /// See [`connect_all`](ProviderRegistry::connect_all).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes any connections that it has opened.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_core::*; pub fn registry() -> registry::ProviderRegistry {
    /// #     registry::ProviderRegistry::new().replacing(lock_memory::factory()) } }
    /// use leasehold::Fairness;
    /// use leasehold::observe::{Event, Observer};
    /// use leasehold::registry::LocksConfig;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// #[derive(Debug)]
    /// struct Print;
    ///
    /// impl Observer for Print {
    ///     fn on_event(&self, event: &Event) {
    ///         println!("{:?} {} {}", event.client(), event.key(), event.kind().name());
    ///     }
    /// }
    ///
    /// let config = LocksConfig::from_vars([("LOCK_JOBS_URL", "memory://")])?;
    /// let registry = leasehold::registry();
    /// let clients = registry.connect_all_with(&config, |name, builder| match name {
    ///     "jobs" => builder.observer(Print).fairness(Fairness::Fifo),
    ///     _ => builder.observer(Print),
    /// });
    /// assert_eq!(clients.await?.get("jobs")?.name(), Some("jobs"));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connect_all_with(
        &self,
        config: &LocksConfig,
        mut customize: impl FnMut(&str, ClientBuilder) -> ClientBuilder,
    ) -> Result<Clients> {
        config.check()?;
        let mut clients = BTreeMap::new();
        for (name, entry) in config.iter() {
            let client =
                self.connect_named(name, entry, |builder| customize(name, builder)).await?;
            clients.insert(name.to_owned(), client);
        }
        Ok(Clients { clients, default: config.default_name().map(str::to_owned) })
    }

    async fn connect_named(
        &self,
        name: &str,
        entry: &ProviderConfig,
        customize: impl FnOnce(ClientBuilder) -> ClientBuilder,
    ) -> Result<LockClient> {
        let unusable = |error: Error, field: Option<&str>| {
            let setting = field.map(|field| format!(" ({})", entry.describe(field)));
            let setting = setting.unwrap_or_default();
            let message = format!("the provider named `{name}` cannot be used{setting}");
            let pause = error.store_pause();
            Error::new(error.kind(), message).with_store_pause(pause).with_source(error)
        };

        let provider = self.provider_for(entry).await;
        let provider = provider.map_err(|error| unusable(error, Some("url")))?;

        let builder = customize(entry.apply(ClientBuilder::new(provider)).name(name));
        let (ttl, timeout) = builder.ttl_and_timeout();
        let client = builder.build().map_err(|error| {
            // A field is to blame only if `customize` has left its value in place.
            let is_zero = timeout == Some(Duration::ZERO) && entry.request_timeout == timeout;
            let field = match error.kind() {
                ErrorKind::Unsupported => Some("url"),
                ErrorKind::Invalid if entry.ttl == Some(ttl) => Some("ttl"),
                ErrorKind::Misconfigured if is_zero => Some("request_timeout"),
                _ => None,
            };
            unusable(error, field)
        })?;

        client.mark_as_configured(name, entry.describe("url"));
        Ok(client)
    }
}

/// Connects immediately, or on the first request if the URL has `connect=lazy`.
async fn connect(
    factory: &Arc<dyn ProviderFactory>,
    url: &ProviderUrl,
) -> Result<Arc<dyn LockProvider>> {
    let (rest, when) = url.without("connect")?;
    match (factory.describe(&rest)?, when.as_deref()) {
        // Leave the option in place, since the factory may give it its own meaning.
        (None, _) => factory.connect(url).await,
        (Some(described), Some("lazy")) => Ok(Arc::new(Deferred::new(factory, rest, described))),
        // Errors about other options still list this one, because it was recorded as separated.
        (Some(_), None | Some("eager")) => factory.connect(&rest).await,
        _ => Err(Error::misconfigured("invalid value for `connect`: expected `eager` or `lazy`")),
    }
}

/// Connects to a store that does not handle prefixes itself.
async fn connect_prefixed(
    factory: &Arc<dyn ProviderFactory>,
    url: &ProviderUrl,
) -> Result<Arc<dyn LockProvider>> {
    let (url, prefix) = url.without("prefix")?;
    let provider = connect(factory, &url).await?;
    Ok(match prefix {
        Some(prefix) if !prefix.is_empty() => Arc::new(Prefixed::new(provider, prefix)?),
        _ => provider,
    })
}

fn connecting(url: &ProviderUrl, error: Error) -> Error {
    url.explain(error).in_operation(Operation::Connect, None, &Arc::from(url.to_string()))
}
