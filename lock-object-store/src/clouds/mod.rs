//! What differs between the clouds: their options, logins, headers and permissions.

#[cfg(feature = "azure")]
mod azure;
#[cfg(feature = "gcs")]
mod gcs;
#[cfg(feature = "s3")]
mod s3;
#[cfg(any(feature = "azure", feature = "gcs"))]
mod tokens;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lock_cloud::Settings;
use lock_core::backend::ProviderUrl;
use lock_core::{Error, Result};
use object_store::list::PaginatedListStore;
use object_store::{ObjectStore, RetryConfig};
use tokio::time::Instant;

use crate::config::ObjectStoreConfig;

/// The schemes of the clouds that are compiled in.
pub(crate) const SCHEMES: &[&str] = &[
    #[cfg(feature = "azure")]
    "az",
    #[cfg(feature = "gcs")]
    "gs",
    #[cfg(feature = "s3")]
    "s3",
];

/// A cloud's options.
#[async_trait]
pub(crate) trait Options: Send + Sync {
    fn dialect(&self) -> &'static Dialect;

    /// Checks the rest of the configuration, without connecting.
    fn check(&self, _config: &ObjectStoreConfig) -> Result<()> {
        Ok(())
    }

    /// Returns the storage account that the URL names, if a bucket's name is not unique without it.
    fn account(&self) -> Option<&str> {
        None
    }

    /// Returns how long the store needs between two writes of one object.
    fn write_interval(&self, _endpoint: Option<&str>) -> Duration {
        Duration::ZERO
    }

    /// Builds the client, without sending a request to the store.
    async fn open(&self, config: &ObjectStoreConfig) -> Result<Opened>;
}

pub(crate) type Cloud = Arc<dyn Options>;

pub(crate) fn parse(url: &ProviderUrl) -> Result<(Cloud, Settings)> {
    match url.scheme() {
        #[cfg(feature = "azure")]
        "az" => azure::parse(url),
        #[cfg(feature = "gcs")]
        "gs" => gcs::parse(url),
        #[cfg(feature = "s3")]
        "s3" => s3::parse(url),
        _ => Err(Error::misconfigured(
            "expected `s3://`, `az://` or `gs://`, with the feature `s3`, `azure` or `gcs` enabled",
        )),
    }
}

/// A cloud's words.
#[derive(Debug)]
pub(crate) struct Dialect {
    /// The provider's name.
    pub(crate) name: &'static str,
    /// What a bucket is called.
    pub(crate) bucket: &'static str,
    /// The header with the version that a conditional write names.
    pub(crate) version: &'static str,
    /// The header that returns [our metadata](crate::bucket::KEEP).
    pub(crate) marker: &'static str,
    /// The permissions that reading, writing and listing need.
    pub(crate) to_read: &'static str,
    pub(crate) to_write: &'static str,
    pub(crate) to_list: &'static str,
}

pub(crate) trait Store: ObjectStore + PaginatedListStore {}

impl<S: ObjectStore + PaginatedListStore> Store for S {}

/// A client, and where it leads.
pub(crate) struct Opened {
    pub(crate) store: Box<dyn Store>,
    /// Asks for new credentials in place of those of a request that was sent at this time.
    pub(crate) reject: Box<dyn Fn(Instant) + Send + Sync>,
    /// The endpoint, unless it is the cloud's own.
    pub(crate) endpoint: Option<String>,
    /// The storage account, if the bucket's name is not unique without it.
    pub(crate) account: String,
}

/// Turns the library's retries off. A repeated write would collide with its own first copy.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// Returns a variable, unless it is empty.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the variables that start with `prefix`, in their order and with names in lower case.
/// That is how the library reads them.
#[cfg(any(feature = "azure", feature = "gcs"))]
fn variables(prefix: &str) -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(move |(name, value)| {
        let name = name.to_str().filter(|name| name.starts_with(prefix))?;
        Some((name.to_ascii_lowercase(), value.into_string().ok()?))
    })
}

/// Passes an error of ours through the library.
fn wrap(error: Error) -> object_store::Error {
    object_store::Error::Generic { store: "leasehold", source: error.into() }
}

/// Checks a credential that goes into a header, since the library would panic on a bad one.
fn check_header(credential: &str) -> Result<()> {
    match credential.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(()),
        false => Err(Error::misconfigured("a key or token has a space or a line break in it")),
    }
}

/// Returns an endpoint's host and port, in lower case.
#[cfg(any(feature = "azure", feature = "s3"))]
fn authority(endpoint: &str) -> String {
    endpoint.split('/').nth(2).unwrap_or_default().to_ascii_lowercase()
}
