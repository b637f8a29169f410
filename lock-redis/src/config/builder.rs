//! The [`RedisConfig`] builder.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

#[cfg(doc)]
use lock_core::ErrorKind;
use lock_core::Result;

use super::options::RedisOptions;
use super::topology::{Sentinels, Topology};
use crate::error::misconfigured;

/// Connection settings and lock options for a Redis deployment.
///
/// Start from the constructor for your topology ([`tcp`](Self::tcp), [`tls`](Self::tls),
/// [`unix`](Self::unix), [`sentinel`](Self::sentinel) or [`cluster`](Self::cluster)), or parse a
/// URL with [`from_url`](Self::from_url). Passwords are redacted from the `Debug` output.
///
/// # Examples
///
/// ```
/// use lock_redis::RedisConfig;
///
/// let config = RedisConfig::tcp("db-1", 6379).user("locks").password("s3cret").prefix("app:");
/// assert!(!format!("{config:?}").contains("s3cret"));
/// ```
#[derive(Clone)]
#[must_use = "a configuration does nothing until you connect with it"]
pub struct RedisConfig {
    pub(super) topology: Topology,
    pub(super) over_tls: bool,
    pub(super) ca: Option<PathBuf>,
    /// Paths of the client certificate and its private key.
    pub(super) client_certificate: Option<(PathBuf, PathBuf)>,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    /// Overrides `password`. When set, a new driver client is built for each connection.
    pub(super) password_source: Option<Arc<dyn Fn() -> String + Send + Sync>>,
    pub(super) database: u32,
    pub(super) options: RedisOptions,
}

impl RedisConfig {
    fn at(topology: Topology) -> Self {
        let (over_tls, ca, client_certificate, user, password) = Default::default();
        let (password_source, database, options) = Default::default();
        Self {
            topology,
            over_tls,
            ca,
            client_certificate,
            user,
            password,
            password_source,
            database,
            options,
        }
    }

    /// Creates a configuration for a single server over unencrypted TCP.
    pub fn tcp(host: impl Into<String>, port: u16) -> Self {
        Self::at(Topology::Tcp { host: host.into(), port })
    }

    /// Creates a configuration for a single server [over TLS](Self::over_tls).
    pub fn tls(host: impl Into<String>, port: u16) -> Self {
        Self::tcp(host, port).over_tls()
    }

    /// Creates a configuration for a single server on a Unix socket.
    pub fn unix(path: impl AsRef<Path>) -> Self {
        Self::at(Topology::Unix { path: path.as_ref().into() })
    }

    /// Creates a configuration for a master managed by Redis Sentinel.
    ///
    /// The sentinels are queried for the current master of `service` each time a connection is
    /// opened.
    ///
    /// Requires the `sentinel` feature. Without it, connecting fails with
    /// [`Unsupported`](ErrorKind::Unsupported).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_redis::RedisConfig;
    /// let sentinels = ["s-1", "s-2", "s-3"].map(|host| (host, 26379));
    /// let config = RedisConfig::sentinel("main", sentinels).prefix("app:");
    /// ```
    pub fn sentinel<H: Into<String>>(
        service: impl Into<String>,
        sentinels: impl IntoIterator<Item = (H, u16)>,
    ) -> Self {
        let hosts = sentinels.into_iter().map(|(host, port)| (host.into(), port)).collect();
        let (user, password) = Default::default();
        Self::at(Topology::Sentinel(Sentinels { service: service.into(), hosts, user, password }))
    }

    /// Creates a configuration for a Redis Cluster from a list of seed nodes.
    ///
    /// The remaining nodes are discovered from the seeds.
    ///
    /// Requires the `cluster` feature. Without it, connecting fails with
    /// [`Unsupported`](ErrorKind::Unsupported).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_redis::RedisConfig;
    /// let config = RedisConfig::cluster([("db-1", 6379), ("db-2", 6379)]).prefix("app:");
    /// ```
    pub fn cluster<H: Into<String>>(nodes: impl IntoIterator<Item = (H, u16)>) -> Self {
        let nodes = nodes.into_iter().map(|(host, port)| (host.into(), port)).collect();
        Self::at(Topology::Cluster { nodes })
    }

    /// Sets the username for authenticating with the sentinels. Ignored in other topologies.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_redis::RedisConfig;
    /// let config = RedisConfig::sentinel("main", [("s-1", 26379)])
    ///     .sentinel_user("observer")
    ///     .sentinel_password("0bserve");
    /// ```
    pub fn sentinel_user(mut self, user: impl Into<String>) -> Self {
        if let Topology::Sentinel(sentinels) = &mut self.topology {
            sentinels.user = Some(user.into());
        }
        self
    }

    /// Sets the password for authenticating with the sentinels. Ignored in other topologies.
    pub fn sentinel_password(mut self, password: impl Into<String>) -> Self {
        if let Topology::Sentinel(sentinels) = &mut self.topology {
            sentinels.password = Some(password.into());
        }
        self
    }

    /// Enables TLS on every TCP connection, including those to sentinels.
    ///
    /// The server's certificate is always verified.
    ///
    /// Requires the `tls` feature. Without it, connecting fails with
    /// [`Unsupported`](ErrorKind::Unsupported) rather than falling back to plaintext.
    pub fn over_tls(mut self) -> Self {
        self.over_tls = true;
        self
    }

    /// Trusts the root certificates in this PEM file instead of the system's. Ignored without TLS.
    pub fn ca(mut self, pem: impl AsRef<Path>) -> Self {
        self.ca = Some(pem.as_ref().into());
        self
    }

    /// Sets the client certificate and private key for mutual TLS. Ignored without TLS.
    ///
    /// Both files must be PEM-encoded. By default, Redis requires a certificate from TLS clients.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_redis::RedisConfig;
    /// let config = RedisConfig::tls("db-1", 6380)
    ///     .client_certificate("/tls/app.crt", "/tls/app.key");
    /// ```
    pub fn client_certificate(
        mut self,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Self {
        self.client_certificate = Some((certificate.as_ref().into(), key.as_ref().into()));
        self
    }

    /// Sets the ACL username. A password must be set as well.
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.user = Some(user.into());
        self
    }

    /// Sets the password.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.password = Some(password.into());
        self
    }

    /// Gets the password from a callback, so that it can be rotated while locks are held.
    ///
    /// The callback runs each time a connection is opened and overrides
    /// [`password`](Self::password). Existing connections stay authenticated.
    ///
    /// Redis Cluster is not supported: connecting fails with
    /// [`Misconfigured`](ErrorKind::Misconfigured).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_redis::RedisConfig;
    /// let config = RedisConfig::tcp("db-1", 6379)
    ///     .user("locks")
    ///     .password_from(|| std::fs::read_to_string("/run/secrets/redis").unwrap_or_default());
    /// ```
    pub fn password_from(mut self, source: impl Fn() -> String + Send + Sync + 'static) -> Self {
        self.password_source = Some(Arc::new(source));
        self
    }

    /// Selects a numbered database. Defaults to 0, the only value accepted for a cluster.
    pub fn database(mut self, number: u32) -> Self {
        self.database = number;
        self
    }

    /// Sets a prefix for every key. See [`RedisOptions::prefix`].
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.options = self.options.prefix(prefix);
        self
    }

    /// Enables or disables the server checks, which are on by default. See
    /// [`RedisOptions::server_checks`].
    pub fn server_checks(mut self, on: bool) -> Self {
        self.options = self.options.server_checks(on);
        self
    }

    /// Enables or disables the eviction policy check, which is on by default. See
    /// [`RedisOptions::eviction_check`].
    pub fn eviction_check(mut self, on: bool) -> Self {
        self.options = self.options.eviction_check(on);
        self
    }

    /// Sets how long a key's last fencing token outlives its lease. See
    /// [`RedisOptions::fencing_ttl`].
    pub fn fencing_ttl(mut self, time: Duration) -> Self {
        self.options = self.options.fencing_ttl(time);
        self
    }

    /// Requires `count` replicas to acknowledge each grant and renewal within `limit`. See
    /// [`RedisOptions::replicas`].
    pub fn replicas(mut self, count: u32, limit: Duration) -> Self {
        self.options = self.options.replicas(count, limit);
        self
    }

    /// Sets the timeout for opening a connection. Defaults to two seconds.
    pub fn connect_timeout(mut self, limit: Duration) -> Self {
        self.options = self.options.connect_timeout(limit);
        self
    }

    /// Validates the options, and rejects settings that would be silently misinterpreted.
    pub(super) fn check(&self) -> Result<()> {
        self.options.check()?;
        let nameless = self.user.is_some() && self.password.is_none();
        if nameless && self.password_source.is_none() {
            return misconfigured(
                "the user has no password, so the driver would connect as `default`; if the value \
                 is a password, put `:` before it; otherwise set a password too (any text works \
                 for a `nopass` user)",
            );
        }
        match &self.topology {
            Topology::Sentinel(Sentinels { user: Some(_), password: None, .. }) => misconfigured(
                "`sentinel_user` is set without a password; set `sentinel_password` too",
            ),
            Topology::Cluster { .. } if self.database != 0 => misconfigured(
                "locks in a cluster always use database 0, the only one before Valkey 9; remove \
                 `database`",
            ),
            _ => Ok(()),
        }
    }

    pub(crate) fn options(&self) -> &RedisOptions {
        &self.options
    }

    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self.topology, Topology::Cluster { .. })
    }

    /// Whether the master is discovered through Sentinel, and so may differ between connections.
    pub(crate) fn has_sentinels(&self) -> bool {
        matches!(self.topology, Topology::Sentinel(_))
    }
}

impl fmt::Debug for RedisConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisConfig")
            .field("topology", &self.topology)
            .field("over_tls", &self.over_tls)
            .field("ca", &self.ca)
            .field("client_certificate", &self.client_certificate)
            .field("user", &self.user)
            .field("password", &self.password.as_ref().map(|_| "***"))
            .field("password_source", &self.password_source.as_ref().map(|_| "…"))
            .field("database", &self.database)
            .field("options", &self.options)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_settings_that_would_be_misinterpreted() {
        let why = |config: RedisConfig| config.reusable_client().err().unwrap().to_string();
        let here = || RedisConfig::tcp("h", 1);
        assert!(why(here().user("locks")).contains("set a password too"));
        assert!(why(here().connect_timeout(Duration::ZERO)).contains("`connect_timeout` is zero"));
        assert!(why(here().fencing_ttl(Duration::ZERO)).contains("expected 60s to "));
        assert!(why(here().replicas(0, Duration::from_secs(1))).contains("`replicas` is 0"));
        let sentinels = RedisConfig::sentinel("s", [("h", 1)]).sentinel_user("locks");
        assert!(why(sentinels).contains("set `sentinel_password` too"));
        let cluster = RedisConfig::cluster([("h", 1)]).database(3);
        let error = cluster.cluster_client().err().unwrap();
        assert!(error.to_string().contains("database 0"), "{error}");
    }
}
