//! The trait for creating a provider from a URL.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;

use super::{Capabilities, LockProvider, ProviderInfo, ProviderUrl};
use crate::error::Result;

/// Creates providers from URLs with particular schemes.
///
/// Every backend crate provides one.
///
/// # For implementors
///
/// * Read all options through [`ProviderUrl::options`], which rejects unknown ones.
/// * Connect to the server and check it before returning, under a timeout, so that applications
///   fail at startup rather than on first use.
/// * Never put a password in an error message. `ProviderUrl` is safe to format.
///
/// # Examples
///
/// ```
/// use lock_core::backend::{ProviderFactory, ProviderUrl, async_trait};
/// use lock_core::{LockProvider, Result};
/// use std::sync::Arc;
///
/// #[derive(Debug)]
/// struct Scratch;
///
/// #[async_trait]
/// impl ProviderFactory for Scratch {
///     fn schemes(&self) -> &[&str] {
///         &["scratch"]
///     }
///
///     async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
///         url.options(&[])?; // rejects every option
///         Ok(Arc::new(lock_memory::MemoryProvider::new()))
///     }
/// }
/// ```
#[async_trait]
pub trait ProviderFactory: Debug + Send + Sync + 'static {
    /// Returns the URL schemes that this factory handles, in lower case.
    fn schemes(&self) -> &[&str];

    /// Connects to the store at the given URL.
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) | the URL can never work |
    /// | [`ErrorKind::Denied`](crate::ErrorKind::Denied) | the password is wrong, or a permission is missing |
    /// | [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) | the store cannot be reached |
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes any connections that it has opened.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::{ProviderFactory, ProviderUrl};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// let url = ProviderUrl::parse("memory://")?;
    /// let provider = lock_memory::factory().connect(&url).await?;
    /// assert_eq!(provider.info().name(), "memory");
    ///
    /// let wrong = ProviderUrl::parse("memory://?colour=blue")?;
    /// assert!(lock_memory::factory().connect(&wrong).await.unwrap_err().is_misconfigured());
    /// # Ok(())
    /// # }
    /// ```
    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>>;

    /// Returns whether the store handles the `prefix` URL option itself.
    ///
    /// By default this is `false`, and the registry removes the option before calling
    /// [`connect`](Self::connect) and wraps the provider in [`Prefixed`](super::Prefixed). If it is
    /// `true`, the option is passed through to `connect`.
    fn has_prefixes(&self) -> bool {
        false
    }

    /// Returns the schemes that other clients use for this kind of store, each paired with the
    /// [scheme](Self::schemes) it stands for. The default is none.
    ///
    /// The registry rewrites an alias before calling the other methods. A factory that handles the
    /// scheme directly takes precedence over an alias.
    fn aliases(&self) -> &[(&str, &str)] {
        &[]
    }

    /// Describes the provider that [`connect`](Self::connect) would return, using only the URL.
    ///
    /// Implementing this enables the `connect=lazy` URL option, with which the registry can create
    /// the provider while the store is down. Return the provider's [`ProviderInfo`] and the
    /// [capabilities](Capabilities::of) that are known without contacting the store. The default
    /// returns `None`.
    ///
    /// Add the address as a [store alias](ProviderInfo::with_store_alias), both here and in the
    /// connected provider, so that a quorum can detect duplicates before they connect.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) if the URL can never
    /// work.
    fn describe(&self, url: &ProviderUrl) -> Result<Option<(ProviderInfo, Capabilities)>> {
        let _ = url;
        Ok(None)
    }
}
