//! Application configuration: named providers and a default.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::variables::variable_name;
use crate::backend::ProviderUrl;
use crate::client::ClientBuilder;
use crate::connection::CredentialSource;
use crate::error::{Error, Result};
use crate::text::{listed, read_text, tidy};

/// An application's named providers, and which of them is the default.
///
/// With the `serde` feature, this can be deserialized from TOML, JSON and other formats. Unknown
/// fields are rejected, and durations are strings such as `"30s"` or `"2m"`.
///
/// To keep a password out of the file, omit `url` and set it in [the environment](Self::with_env),
/// or replace it with `url_file`, the absolute path of a [file](ProviderConfig::with_url_file) that
/// contains the URL.
///
/// **A parser's error may quote a line of the file**, including the password in a URL. Display only
/// its message, for example with `toml::de::Error::message`.
///
/// ```toml
/// default = "jobs"
///
/// [providers.jobs] # the URL comes from LOCK_JOBS_URL
/// ttl = "30s"
///
/// [providers.reports]
/// url_file = "/run/secrets/reports-url"
///
/// [providers.scratch]
/// url = "memory://"
/// wait = "2s"
/// ```
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::registry::LocksConfig;
///
/// let vars = [("LOCK_JOBS_URL", "memory://"), ("LOCK_DEFAULT", "jobs"), ("HOME", "/root")];
/// let config = LocksConfig::from_vars(vars)?;
/// assert_eq!(config.names().collect::<Vec<_>>(), ["jobs"]);
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize), serde(deny_unknown_fields))]
pub struct LocksConfig {
    #[cfg_attr(
        feature = "serde",
        serde(default, deserialize_with = "super::deserialize::default")
    )]
    pub(super) default: Option<String>,
    #[cfg_attr(
        feature = "serde",
        serde(default, deserialize_with = "super::deserialize::providers")
    )]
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
    /// # use lock_core as leasehold;
    /// use leasehold::registry::{LocksConfig, ProviderConfig};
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
    /// | a URL | not empty, unless it has a file |
    /// | the default | the name of a configured provider |
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::registry::{LocksConfig, ProviderConfig};
    ///
    /// let config = LocksConfig::new().with("jobs", ProviderConfig::new(""));
    /// assert!(config.check().unwrap_err().to_string().starts_with("the URL of `jobs` is empty"));
    /// ```
    pub fn check(&self) -> Result<()> {
        self.check_with_advice(", or call `with_env` and set")
    }

    /// Like [`check`](Self::check). `or_set` introduces the variable that could supply a URL.
    pub(super) fn check_with_advice(&self, or_set: &str) -> Result<()> {
        for (name, provider) in &self.providers {
            check_name(name, "the configuration")?;
            if tidy(&provider.url).is_empty() && provider.url_file.is_none() {
                return Err(Error::misconfigured(format!(
                    "the URL of `{name}` is empty or missing; set `url` in the configuration to \
                     one such as `redis://host`{or_set} the environment variable {}",
                    variable_name(&format!("{name}_url"))
                )));
            }
        }
        self.default_name()
            .map_or(Ok(()), |name| self.check_default(name, "`default` in the configuration"))
    }

    /// Checks that `name`, which `source` has chosen as the default, is that of a provider.
    pub(super) fn check_default(&self, name: &str, source: &str) -> Result<()> {
        if self.providers.contains_key(name) {
            return Ok(());
        }
        let advice = if name.contains(" #") {
            "must not contain a comment"
        } else if shown(name) != name {
            "must be a name of letters, digits and `_`"
        } else {
            "must name a provider that the configuration or a `LOCK_<NAME>_URL` defines"
        };
        let unknown = unknown_name(name, self.providers.keys());
        Err(Error::misconfigured(format!("{unknown}; {source} {advice}")))
    }
}

/// Checks the name of a provider that `source` defines.
pub(super) fn check_name(name: &str, source: &str) -> Result<()> {
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if !name.is_empty() && name.bytes().all(fits) {
        return Ok(());
    }
    Err(Error::misconfigured(format!(
        "`{}` is not a valid provider name; use lower-case letters, digits and `_` in {source}",
        shown(name)
    )))
}

/// The configuration of one provider: its URL and its client's defaults.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::registry::ProviderConfig;
/// use std::time::Duration;
///
/// let jobs = ProviderConfig::new("redis://app:s3cret@localhost/")
///     .with_ttl(Duration::from_secs(30))
///     .with_wait(Duration::from_secs(5));
/// assert!(!format!("{jobs:?}").contains("s3cret"));
/// ```
#[derive(Clone)]
pub struct ProviderConfig {
    pub(super) url: String,
    pub(super) ttl: Option<Duration>,
    pub(super) wait: Option<Duration>,
    pub(super) request_timeout: Option<Duration>,
    /// The file that `url` was read from, or has yet to be if it is empty.
    pub(super) url_file: Option<PathBuf>,
    credentials: Option<CredentialSource>,
    /// The environment variable or file behind each field that one has set, for use in messages.
    pub(super) variables: HashMap<&'static str, String>,
}

impl ProviderConfig {
    /// Creates a configuration from the store's URL.
    ///
    /// The URL is not parsed until the [registry](crate::registry::ProviderRegistry) connects.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            ttl: None,
            wait: None,
            request_timeout: None,
            url_file: None,
            credentials: None,
            variables: HashMap::new(),
        }
    }

    /// Replaces the URL, keeping all other settings and the source of credentials.
    ///
    /// If only the options change, errors still name the variable or file that the URL came from.
    #[must_use]
    pub fn with_url(mut self, url: impl Into<String>) -> Self {
        let url = url.into();
        if without_options(&url) != without_options(&self.url) {
            self.variables.remove("url");
        }
        self.url = url;
        self
    }

    /// Names the file that contains the URL, as `LOCK_<NAME>_URL_FILE` does.
    ///
    /// If the URL is empty, [`LocksConfig::with_env`] reads it from the file, or else connecting
    /// does. After a rejected login, the file is reread for its user and password.
    #[must_use]
    pub fn with_url_file(mut self, path: impl AsRef<Path>) -> Self {
        self.variables.insert("url", format!("the file `{}`", path.as_ref().display()));
        self.url_file = std::path::absolute(path).ok();
        self
    }

    /// Sets the client's default TTL.
    #[must_use]
    pub fn with_ttl(mut self, ttl: Duration) -> Self {
        self.variables.remove("ttl");
        self.ttl = Some(ttl);
        self
    }

    /// Sets how long the client's acquisitions wait by default.
    #[must_use]
    pub fn with_wait(mut self, wait: Duration) -> Self {
        self.variables.remove("wait");
        self.wait = Some(wait);
        self
    }

    /// Sets the client's [request timeout](ClientBuilder::request_timeout).
    #[must_use]
    pub fn with_request_timeout(mut self, limit: Duration) -> Self {
        self.variables.remove("request_timeout");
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

    /// Names a field and where its value came from.
    pub(super) fn describe(&self, field: &str) -> String {
        match self.variables.get(field) {
            Some(variable) => format!("`{field}` from {variable}"),
            None => format!("`{field}` in the configuration"),
        }
    }

    /// Returns the URL, reading its file if that has not been done.
    pub(super) fn load_url(&self) -> Result<String> {
        match &self.url_file {
            Some(file) if tidy(&self.url).is_empty() => read_url(file, "`url_file`"),
            _ => Ok(self.url.clone()),
        }
    }

    /// Parses the URL, and attaches the source of its credentials.
    pub(super) fn provider_url(&self) -> Result<ProviderUrl> {
        let url = ProviderUrl::parse(&self.load_url()?)?;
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

/// Returns the file that a provider's URL comes from, if there is one.
pub fn url_file(config: &ProviderConfig) -> Option<&Path> {
    config.url_file.as_deref()
}

/// Reads a URL from the file that `setting` names.
pub(super) fn read_url(path: &Path, setting: &str) -> Result<String> {
    let file = format!("`{}`, named by {setting}", path.display());
    let text = read_text(path).map_err(|cause| {
        Error::misconfigured(format!("failed to read {file}")).with_source(cause)
    })?;
    match tidy(&text) {
        "" => Err(Error::misconfigured(format!("the file {file}, is empty"))),
        url => Ok(url.to_owned()),
    }
}

fn without_options(url: &str) -> &str {
    let url = tidy(url);
    url.split_once('?').map_or(url, |(address, _)| address.trim_end())
}

/// Normalizes a provider name to lower case, since users often copy it from a variable name.
pub(super) fn as_name(text: &str) -> String {
    tidy(text).to_lowercase()
}

/// Returns the text if it looks like a name. Anything else could be a URL with a password.
pub(super) fn shown(name: &str) -> &str {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    if name.chars().all(plain) { name } else { "…" }
}

pub(super) fn unknown_name<'a>(name: &str, known: impl Iterator<Item = &'a String>) -> Error {
    let name = shown(name);
    let known = listed(known);
    Error::misconfigured(format!("no provider is named `{name}`; available: {known}"))
}
