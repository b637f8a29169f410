//! A ready-made factory for stores that are built on a register.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{ProviderFactory, ProviderInfo, ProviderUrl};
use lock_core::{Capabilities, Capability, LockProvider, Result};

use crate::contract::limits::Limits;
use crate::provider::{describe, describe_queue};

type Connecting = Pin<Box<dyn Future<Output = Result<Arc<dyn LockProvider>>> + Send>>;

/// A [`ProviderFactory`] made of two functions: one parses a URL into a configuration `C`, and one
/// connects to it.
///
/// # Examples
///
/// ```
/// use lock_core::backend::{ProviderInfo, ProviderUrl};
/// use lock_core::registry::ProviderRegistry;
/// use lock_register::RegisterFactory;
/// # async fn open(_: String) -> lock_core::Result<lock_memory::MemoryProvider> {
/// #     Ok(lock_memory::MemoryProvider::new())
/// # }
///
/// fn bucket(url: &ProviderUrl) -> lock_core::Result<String> {
///     url.options(&[])?;
///     Ok(url.path())
/// }
///
/// let factory = RegisterFactory::new(&["bucket"], bucket, open)
///     .lazy(|bucket| ProviderInfo::new("bucket").with_store_alias(bucket));
/// let registry = ProviderRegistry::new().register(factory)?;
/// # Ok::<(), lock_core::Error>(())
/// ```
pub struct RegisterFactory<C> {
    schemes: &'static [&'static str],
    aliases: &'static [(&'static str, &'static str)],
    parse: fn(&ProviderUrl) -> Result<C>,
    connect: Box<dyn Fn(C) -> Connecting + Send + Sync>,
    info: Option<fn(&C) -> ProviderInfo>,
    limits: Limits,
    has_queue: fn(&C) -> bool,
    can_list: fn(&C) -> bool,
    has_values: bool,
}

impl<C> RegisterFactory<C> {
    /// Creates a factory for these lower-case URL schemes.
    pub fn new<P, F>(
        schemes: &'static [&'static str],
        parse: fn(&ProviderUrl) -> Result<C>,
        connect: impl Fn(C) -> F + Send + Sync + 'static,
    ) -> Self
    where
        P: LockProvider,
        F: Future<Output = Result<P>> + Send + 'static,
    {
        let connect = Box::new(move |config| -> Connecting {
            let connecting = connect(config);
            Box::pin(async move { Ok(Arc::new(connecting.await?) as Arc<dyn LockProvider>) })
        });
        Self {
            schemes,
            aliases: &[],
            parse,
            connect,
            info: None,
            limits: Limits::default(),
            has_queue: |_| false,
            can_list: |_| false,
            has_values: false,
        }
    }

    /// Sets the [aliases](ProviderFactory::aliases) of the schemes.
    #[must_use]
    pub fn with_aliases(mut self, aliases: &'static [(&'static str, &'static str)]) -> Self {
        self.aliases = aliases;
        self
    }

    /// Enables `connect=lazy`. `info` returns what the store passes to
    /// [`RegisterProvider::new`](crate::RegisterProvider::new), with its address as a store alias.
    #[must_use]
    pub fn lazy(mut self, info: fn(&C) -> ProviderInfo) -> Self {
        self.info = Some(info);
        self
    }

    /// Tells lazy providers the register's [limits](crate::Register::limits), if it has its own.
    #[must_use]
    pub fn with_limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Tells lazy providers that the register implements [`Records`](crate::Records).
    #[must_use]
    pub fn with_listing(self) -> Self {
        self.with_listing_if(|_| true)
    }

    /// Like [`with_listing`](Self::with_listing), if that depends on the configuration.
    ///
    /// DynamoDB needs this: listing scans the whole table, so its `list` option can turn it off.
    #[doc(hidden)]
    #[must_use]
    pub fn with_listing_if(mut self, can_list: fn(&C) -> bool) -> Self {
        self.can_list = can_list;
        self
    }

    /// Tells lazy providers that the store calls
    /// [`RegisterProvider::with_values`](crate::RegisterProvider::with_values).
    #[must_use]
    pub fn with_values(mut self) -> Self {
        self.has_values = true;
        self
    }

    /// Tells lazy providers for which configurations the store calls
    /// [`RegisterProvider::with_queue`](crate::RegisterProvider::with_queue).
    #[must_use]
    pub fn with_queue_if(mut self, has_queue: fn(&C) -> bool) -> Self {
        self.has_queue = has_queue;
        self
    }
}

#[async_trait]
impl<C: 'static> ProviderFactory for RegisterFactory<C> {
    fn schemes(&self) -> &[&str] {
        self.schemes
    }

    fn aliases(&self) -> &[(&str, &str)] {
        self.aliases
    }

    fn describe(&self, url: &ProviderUrl) -> Result<Option<(ProviderInfo, Capabilities)>> {
        let Some(info) = self.info else { return Ok(None) };
        let config = (self.parse)(url)?;
        let (info, common) = describe(info(&config), self.limits);
        let (info, queue) = match (self.has_queue)(&config) {
            true => describe_queue(info, self.limits),
            false => (info, Capabilities::default()),
        };
        let list = (self.can_list)(&config).then_some(Capability::List);
        let values = self.has_values.then_some(Capability::Values);
        let optional = queue.iter().chain(list).chain(values);
        Ok(Some((info, common.iter().chain(optional).collect())))
    }

    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        let connecting = (self.connect)((self.parse)(url)?);
        connecting.await
    }
}

impl<C> fmt::Debug for RegisterFactory<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegisterFactory").field("schemes", &self.schemes).finish_non_exhaustive()
    }
}
