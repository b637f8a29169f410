//! Application configuration: named providers and a default.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::backend::ProviderUrl;
use crate::client::ClientBuilder;
use crate::connection::CredentialSource;
use crate::error::{Error, Result};
use crate::text::{listed, tidy};

/// An application's named providers, and which of them is the default.
///
/// With the `serde` feature, this can be deserialized from TOML, JSON and other formats. Unknown
/// fields are rejected, and durations are strings such as `"30s"` or `"2m"`.
///
/// **A parser's error may quote a line of the file**, including the password in a URL. Display only
/// its message, for example with `toml::de::Error::message`.
///
/// ```toml
/// default = "jobs"
///
/// [providers.jobs]
/// url = "redis://localhost/?prefix=jobs:"
/// ttl = "30s"
///
/// [providers.scratch]
/// url = "memory://"
/// wait = "2s"
/// ```
///
/// # Examples
///
/// ```
/// use lock_core::registry::LocksConfig;
///
/// let vars = [("LOCK_JOBS_URL", "memory://"), ("LOCK_DEFAULT", "jobs"), ("HOME", "/root")];
/// let config = LocksConfig::from_vars(vars)?;
/// assert_eq!(config.names().collect::<Vec<_>>(), ["jobs"]);
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize), serde(deny_unknown_fields))]
pub struct LocksConfig {
    #[cfg_attr(feature = "serde", serde(default, deserialize_with = "read::name"))]
    pub(super) default: Option<String>,
    #[cfg_attr(feature = "serde", serde(default))]
    pub(super) providers: BTreeMap<String, ProviderConfig>,
}

impl LocksConfig {
    /// Creates an empty configuration.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a provider, replacing any existing one with the same name.
    #[must_use]
    pub fn with(mut self, name: impl Into<String>, provider: ProviderConfig) -> Self {
        self.providers.insert(name.into(), provider);
        self
    }

    /// Sets the default provider.
    ///
    /// This is unnecessary if there is only one provider.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::registry::{LocksConfig, ProviderConfig};
    ///
    /// let config = LocksConfig::new()
    ///     .with("jobs", ProviderConfig::new("memory://jobs"))
    ///     .with("cache", ProviderConfig::new("memory://cache"))
    ///     .with_default("jobs");
    /// ```
    #[must_use]
    pub fn with_default(mut self, name: impl Into<String>) -> Self {
        self.default = Some(as_name(&name.into()));
        self
    }

    /// Sets the source of credentials for the provider called `name`.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) if there is no such
    /// provider.
    pub fn with_credentials(mut self, name: &str, source: CredentialSource) -> Result<Self> {
        match self.providers.get_mut(name) {
            Some(provider) => provider.credentials = Some(source),
            None => return Err(unknown_name(name, self.providers.keys())),
        }
        Ok(self)
    }

    /// Iterates over the provider names in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.providers.keys().map(String::as_str)
    }

    /// Returns a provider's configuration.
    pub fn get(&self, name: &str) -> Option<&ProviderConfig> {
        self.providers.get(name)
    }

    /// Iterates over the providers, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &ProviderConfig)> {
        self.providers.iter().map(|(name, provider)| (name.as_str(), provider))
    }

    /// Returns the name of the default provider. If there is only one provider, it is the default.
    pub fn default_name(&self) -> Option<&str> {
        let single = self.names().next().filter(|_| self.providers.len() == 1);
        self.default.as_deref().or(single)
    }

    /// Validates the names, URLs and default.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured), naming the provider,
    /// if one of these rules is broken:
    ///
    /// | value | rule |
    /// |---|---|
    /// | a name | only lower-case letters, digits and `_` |
    /// | a URL | not empty |
    /// | the default | the name of a configured provider |
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::registry::{LocksConfig, ProviderConfig};
    ///
    /// let config = LocksConfig::new().with("jobs", ProviderConfig::new(""));
    /// assert!(config.check().unwrap_err().to_string().starts_with("the URL of `jobs` is empty"));
    /// ```
    pub fn check(&self) -> Result<()> {
        for (name, provider) in &self.providers {
            check_name(name)?;
            if tidy(&provider.url).is_empty() {
                return Err(Error::misconfigured(format!(
                    "the URL of `{name}` is empty; write one such as `redis://host`, or remove the \
                     provider"
                )));
            }
        }
        match self.default_name() {
            Some(name) if !self.providers.contains_key(name) => {
                Err(unknown_name(name, self.providers.keys()))
            }
            _ => Ok(()),
        }
    }
}

fn check_name(name: &str) -> Result<()> {
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if !name.is_empty() && name.bytes().all(fits) {
        return Ok(());
    }
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    let shown = if name.chars().all(plain) { name } else { "…" };
    Err(Error::misconfigured(format!(
        "`{shown}` is not a valid provider name; use lower-case letters, digits and `_`"
    )))
}

/// The configuration of one provider: its URL and its client's defaults.
///
/// # Examples
///
/// ```
/// use lock_core::registry::ProviderConfig;
/// use std::time::Duration;
///
/// let jobs = ProviderConfig::new("redis://app:s3cret@localhost/")
///     .with_ttl(Duration::from_secs(30))
///     .with_wait(Duration::from_secs(5));
/// assert!(!format!("{jobs:?}").contains("s3cret"));
/// ```
#[derive(Clone)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize), serde(deny_unknown_fields))]
pub struct ProviderConfig {
    pub(super) url: String,
    #[cfg_attr(feature = "serde", serde(default, deserialize_with = "read::time"))]
    pub(super) ttl: Option<Duration>,
    #[cfg_attr(feature = "serde", serde(default, deserialize_with = "read::time"))]
    pub(super) wait: Option<Duration>,
    #[cfg_attr(feature = "serde", serde(default, deserialize_with = "read::time"))]
    pub(super) request_timeout: Option<Duration>,
    /// The file that `url` was read from.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(super) url_file: Option<PathBuf>,
    #[cfg_attr(feature = "serde", serde(skip))]
    credentials: Option<CredentialSource>,
}

impl ProviderConfig {
    /// Creates a configuration from the store's URL.
    ///
    /// The URL is not parsed until the [registry](crate::registry::ProviderRegistry) connects.
    pub fn new(url: impl Into<String>) -> Self {
        let (ttl, wait, request_timeout, url_file, credentials) = Default::default();
        Self { url: url.into(), ttl, wait, request_timeout, url_file, credentials }
    }

    /// Replaces the URL, keeping all other settings and the source of credentials.
    #[must_use]
    pub fn with_url(mut self, url: impl Into<String>) -> Self {
        self.url = url.into();
        self
    }

    /// Names the file that the URL came from, as `LOCK_<NAME>_URL_FILE` does. It is read only after
    /// a rejected login, and only for its user and password.
    #[must_use]
    pub fn with_url_file(mut self, path: impl AsRef<Path>) -> Self {
        self.url_file = std::path::absolute(path).ok();
        self
    }

    /// Sets the client's default TTL.
    #[must_use]
    pub fn with_ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets how long the client's acquisitions wait by default.
    #[must_use]
    pub fn with_wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Sets the client's [request timeout](ClientBuilder::request_timeout).
    #[must_use]
    pub fn with_request_timeout(mut self, limit: Duration) -> Self {
        self.request_timeout = Some(limit);
        self
    }

    /// Sets a source of credentials, which replace those in the URL or its file.
    #[must_use]
    pub fn with_credentials(mut self, source: CredentialSource) -> Self {
        self.credentials = Some(source);
        self
    }

    /// Returns the URL. **It may contain a password.**
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the default TTL, if set.
    pub fn ttl(&self) -> Option<Duration> {
        self.ttl
    }

    /// Returns how long acquisitions wait by default, if set.
    pub fn wait(&self) -> Option<Duration> {
        self.wait
    }

    /// Returns the request timeout, if set.
    pub fn request_timeout(&self) -> Option<Duration> {
        self.request_timeout
    }

    /// Parses the URL, and attaches the source of its credentials.
    pub(super) fn provider_url(&self) -> Result<ProviderUrl> {
        let url = ProviderUrl::parse(&self.url)?;
        let file = self.url_file.as_ref().map(|file| CredentialSource::from_url_file(file, &url));
        Ok(match (self.credentials.clone(), file) {
            // The sentinels' password still comes from the file.
            (Some(callback), Some(file)) => url.with_credentials(callback.or_sentinel_of(file)),
            (Some(source), None) | (None, Some(source)) => url.with_credentials(source),
            (None, None) => url,
        })
    }

    pub(super) fn apply(&self, mut builder: ClientBuilder) -> ClientBuilder {
        if let Some(ttl) = self.ttl {
            builder = builder.ttl(ttl);
        }
        if let Some(wait) = self.wait {
            builder = builder.wait_at_most(wait);
        }
        if let Some(limit) = self.request_timeout {
            builder = builder.request_timeout(limit);
        }
        builder
    }
}

impl fmt::Debug for ProviderConfig {
    /// Omits the URL, which may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("ProviderConfig");
        shown.field("ttl", &self.ttl).field("wait", &self.wait);
        shown.field("request_timeout", &self.request_timeout).finish_non_exhaustive()
    }
}

/// Normalizes a provider name to lower case, since users often copy it from a variable name.
pub(super) fn as_name(text: &str) -> String {
    tidy(text).to_lowercase()
}

/// Deserializers that parse file fields the same way as environment variables.
#[cfg(feature = "serde")]
mod read {
    use std::fmt;
    use std::time::Duration;

    use serde::de::{Deserialize, Deserializer, Error, Visitor};

    pub(super) fn name<'de, D: Deserializer<'de>>(source: D) -> Result<Option<String>, D::Error> {
        let name = Option::<String>::deserialize(source)?;
        Ok(name.map(|name| super::as_name(&name)).filter(|name| !name.is_empty()))
    }

    pub(super) fn time<'de, D: Deserializer<'de>>(source: D) -> Result<Option<Duration>, D::Error> {
        source.deserialize_str(Time).map(Some)
    }

    struct Time;

    impl Visitor<'_> for Time {
        type Value = Duration;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a duration with a unit, such as \"30s\"")
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Duration, E> {
            crate::text::time("this", "`30s`", text).map_err(E::custom)
        }
    }
}

pub(super) fn unknown_name<'a>(name: &str, known: impl Iterator<Item = &'a String>) -> Error {
    // Echo the value only if it looks like a name, because it could be a URL with a password.
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    let shown = if name.chars().all(plain) { name } else { "…" };
    Error::misconfigured(format!("no provider is named `{shown}`; available: {}", listed(known)))
}
