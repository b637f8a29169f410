//! Provider configuration, and its URL form.

use std::fmt;
use std::time::Duration;

use lock_core::backend::{ProviderUrl, check_prefix};
use lock_core::connection::{CredentialSource, Credentials, TlsFiles, TlsMode, tls_not_enabled};
use lock_core::{Error, Result};

const OPTIONS: [&str; 7] =
    ["prefix", "max_requests", "connect_timeout", "sslmode", "ca", "cert", "key"];

/// Beyond this, etcd starts to reject proposals that it has not applied yet.
const MAX_REQUESTS: usize = 4_096;

/// Configuration for an [`EtcdProvider`](crate::EtcdProvider).
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_etcd as etcd; }
/// use leasehold::etcd::EtcdConfig;
///
/// let config = EtcdConfig::new(["etcd-1:2379", "etcd-2:2379", "etcd-3:2379"])
///     .prefix("locks/")
///     .user("app", "s3cret");
/// ```
#[derive(Clone)]
pub struct EtcdConfig {
    pub(crate) endpoints: Vec<String>,
    pub(crate) prefix: String,
    pub(crate) login: Credentials,
    pub(crate) source: Option<CredentialSource>,
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) connect_timeout: Duration,
    pub(crate) max_requests: usize,
}

impl EtcdConfig {
    /// Creates a configuration from the client addresses of a cluster's members, as `host:port`.
    ///
    /// The provider uses the first member that responds, and moves on when that one fails.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            prefix: String::new(),
            login: Credentials::default(),
            source: None,
            tls: None,
            connect_timeout: Duration::from_secs(5),
            max_requests: 32,
        }
    }

    /// Parses `etcd://[user:password@]host:port[,host:port…][?option=value&…]`, or `etcds://` for
    /// TLS.
    ///
    /// | option | meaning |
    /// |---|---|
    /// | `prefix` | see [`prefix`](Self::prefix) |
    /// | `max_requests` | see [`max_requests`](Self::max_requests) |
    /// | `connect_timeout` | see [`connect_timeout`](Self::connect_timeout) |
    /// | `sslmode` | `require` has the same effect as `etcds://` |
    /// | `ca`, `cert`, `key` | PEM files for [TLS](Self::tls) |
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if the URL can never work.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_core::*; pub use lock_etcd as etcd; }
    /// use leasehold::backend::ProviderUrl;
    /// use leasehold::etcd::EtcdConfig;
    ///
    /// let url = ProviderUrl::parse("etcd://app:s3cret@etcd-1:2379,etcd-2:2379?prefix=locks/")?;
    /// let config = EtcdConfig::from_url(&url)?;
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn from_url(url: &ProviderUrl) -> Result<Self> {
        let options = url.connection_options(&OPTIONS, &[])?;
        if url.path().starts_with("//") {
            let message = "write the members without `http://` or `https://`, as in \
                           `etcd://etcd-1:2379,etcd-2:2379`; use `etcds://` for TLS";
            return Err(Error::misconfigured(message));
        }
        if !matches!(&*url.path(), "" | "/") {
            let message = "an etcd URL has no path; to keep locks under one, write `?prefix=path/`";
            return Err(Error::misconfigured(message));
        }

        let mut config = Self::new(url.hosts().iter().map(|(host, port)| match port {
            Some(port) => format!("{host}:{port}"),
            None => host.clone(),
        }));
        config.prefix = options.get("prefix").unwrap_or_default().to_owned();
        config.login = options.credentials(url)?;
        config.source = url.credential_source().cloned();
        config.tls = tls(url.scheme(), options.tls_mode()?, options.tls_files()?)?;
        config.connect_timeout = options.connect_timeout()?.unwrap_or(config.connect_timeout);
        config.max_requests = options.number("max_requests")?.unwrap_or(config.max_requests);

        config.check()?;
        Ok(config)
    }

    /// Sets the text that precedes all of the provider's keys in etcd. The default is none.
    ///
    /// All clients of a lock must use the same prefix.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Sets the user and password to log in with.
    #[must_use]
    pub fn user(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Credentials::new(user, password);
        self
    }

    /// Sets a source that supplies the user and password for each login.
    #[must_use]
    pub fn credentials(mut self, source: CredentialSource) -> Self {
        self.source = Some(source);
        self
    }

    /// Enables TLS, which needs the `tls` or `tls-no-provider` feature.
    ///
    /// Servers are verified against `files.ca`, or the system's roots if that is not set.
    #[must_use]
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.tls = Some(files);
        self
    }

    /// Sets the timeout for finding a working member and logging in. The default is five seconds.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the maximum number of concurrent operations, from 1 to 4,096. The default is 32.
    ///
    /// Batches count by their operations, but four full ones with 128 in total are always allowed.
    #[must_use]
    pub fn max_requests(mut self, max: usize) -> Self {
        self.max_requests = max;
        self
    }

    /// Rejects settings that can never work.
    pub(crate) fn check(&self) -> Result<()> {
        check_prefix(&self.prefix)?;
        crate::net::Endpoint::parse_all(&self.endpoints)?;
        if !(1..=MAX_REQUESTS).contains(&self.max_requests) {
            let message = format!("`max_requests` must be between 1 and {MAX_REQUESTS}");
            return Err(Error::misconfigured(message));
        }
        if self.tls.is_some() && cfg!(not(feature = "tls-no-provider")) {
            return Err(tls_not_enabled("lock-etcd"));
        }
        Ok(())
    }
}

fn tls(scheme: &str, mode: Option<TlsMode>, files: TlsFiles) -> Result<Option<TlsFiles>> {
    let problem = match (scheme, mode) {
        ("etcd" | "etcds", Some(TlsMode::Prefer)) => {
            "etcd cannot negotiate TLS, so `sslmode=prefer` is not available; use `etcds://` for \
             TLS, or `etcd://` for plain text"
        }
        ("etcds", Some(TlsMode::Disable)) => "`etcds://` requires TLS; remove `sslmode`",
        ("etcds", _) | ("etcd", Some(TlsMode::Require)) => return Ok(Some(files)),
        ("etcd", _) if files.is_empty() => return Ok(None),
        ("etcd", _) => "`ca`, `cert` and `key` require TLS; use `etcds://`",
        _ => "the URL must start with `etcd://` or `etcds://`",
    };
    Err(Error::misconfigured(problem))
}

impl fmt::Debug for EtcdConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdConfig").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explains_what_is_wrong_with_a_url() {
        for (url, says) in [
            ("etcd://", "`etcd-1:2379`"),
            ("etcd://h", "`etcd-1:2379`"),
            ("etcd://h:1,i:0", "endpoint 2"),
            ("etcd://h:1/locks", "`?prefix=path/`"),
            ("etcd://http://h:1", "without `http://`"),
            ("etcd://h:1?prefix=%0A", "control character"),
            ("etcd://h:1?max_requests=0", "between 1 and 4096"),
            ("etcd://h:1?sslmode=prefer", "cannot negotiate TLS"),
            ("etcd://h:1?ca=ca.pem", "use `etcds://`"),
            ("etcds://h:1?sslmode=disable", "remove `sslmode`"),
            ("http://h:1", "must start with `etcd://`"),
        ] {
            let error = EtcdConfig::from_url(&ProviderUrl::parse(url).unwrap()).unwrap_err();
            assert!(error.is_misconfigured() && error.to_string().contains(says), "{url}: {error}");
        }
    }
}
