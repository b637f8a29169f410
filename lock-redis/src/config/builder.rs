//! The [`RedisConfig`] builder.

use std::fmt;
use std::path::Path;
use std::time::Duration;

#[cfg(doc)]
use lock_core::ErrorKind;
use lock_core::Result;
use lock_core::connection::{CredentialSource, Credentials, TlsFiles};

use super::options::RedisOptions;
use super::topology::{Sentinels, Topology};
use crate::error::misconfigured;

pub(super) const NO_PASSWORD: &str = "the user has no password, so the driver would connect as \
    `default`; if the value is a password, put `:` before it; otherwise set a password too (any \
    text works for a `nopass` user)";

/// Connection settings and lock options for a Redis deployment.
///
/// Start from the constructor for your topology ([`tcp`](Self::tcp), [`tls`](Self::tls),
/// [`unix`](Self::unix), [`sentinel`](Self::sentinel) or [`cluster`](Self::cluster)), or parse a
/// URL with [`from_url`](Self::from_url). Passwords are redacted from the `Debug` output.
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_redis as redis; }
/// use leasehold::redis::RedisConfig;
///
/// let config = RedisConfig::tcp("db-1", 6379).user("locks").password("s3cret").prefix("app:");
/// assert!(!format!("{config:?}").contains("s3cret"));
/// ```
#[derive(Clone)]
#[must_use = "a configuration does nothing until you connect with it"]
pub struct RedisConfig {
    pub(super) topology: Topology,
    pub(super) over_tls: bool,
    pub(super) files: TlsFiles,
    pub(super) login: Credentials,
    /// Overrides `login`.
    pub(super) source: Option<CredentialSource>,
    pub(super) database: u32,
    pub(super) options: RedisOptions,
}

impl RedisConfig {
    fn at(topology: Topology) -> Self {
        Self {
            topology,
            over_tls: false,
            files: TlsFiles::default(),
            login: Credentials::default(),
            source: None,
            database: 0,
            options: RedisOptions::default(),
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
    /// opened, and their events make the provider leave a master before it is replaced.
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
        let service = service.into();
        let login = Credentials::default();
        Self::at(Topology::Sentinel(Sentinels { service, hosts, login }))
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
            sentinels.login.user = Some(user.into());
        }
        self
    }

    /// Sets the password for authenticating with the sentinels. Ignored in other topologies.
    pub fn sentinel_password(mut self, password: impl Into<String>) -> Self {
        if let Topology::Sentinel(sentinels) = &mut self.topology {
            sentinels.login.password = Some(password.into());
        }
        self
    }

    /// Enables TLS on every TCP connection, including those to sentinels.
    ///
    /// The server's certificate is always verified.
    ///
    /// Requires the `tls` or `tls-no-provider` feature. Otherwise, connecting fails with
    /// [`Unsupported`](ErrorKind::Unsupported) rather than falling back to plaintext.
    pub fn over_tls(mut self) -> Self {
        self.over_tls = true;
        self
    }

    /// Trusts the root certificates in this PEM file instead of the system's. Ignored without TLS.
    pub fn ca(mut self, pem: impl AsRef<Path>) -> Self {
        self.files.ca = Some(pem.as_ref().into());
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
        self.files.client = Some((certificate.as_ref().into(), key.as_ref().into()));
        self
    }

    /// Sets the ACL username. A password must be set as well.
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.login.user = Some(user.into());
        self
    }

    /// Sets the password.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.login.password = Some(password.into());
        self
    }

    /// Gets the user and password for new connections from `source`, such as Vault or an IAM token.
    ///
    /// They override [`user`](Self::user) and [`password`](Self::password). Sentinels never receive
    /// them; see [`CredentialSource::with_sentinel`].
    pub fn credentials(mut self, source: CredentialSource) -> Self {
        let earlier = self.source.as_ref().and_then(CredentialSource::sentinel);
        self.source = Some(match earlier.filter(|_| source.sentinel().is_none()) {
            Some(sentinel) => source.with_sentinel(sentinel.clone()),
            None => source,
        });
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

        let source = self.source.as_ref();
        let lacks_password = |login: &Credentials, source: Option<&CredentialSource>| {
            login.user.is_some()
                && login.password.is_none()
                && !source.is_some_and(CredentialSource::is_callback)
        };
        if lacks_password(&self.login, source) {
            return misconfigured(NO_PASSWORD);
        }

        match &self.topology {
            Topology::Sentinel(Sentinels { login, .. })
                if lacks_password(login, source.and_then(CredentialSource::sentinel)) =>
            {
                misconfigured(
                    "`sentinel_user` is set without a password; set `sentinel_password` too",
                )
            }
            Topology::Unix { .. } if self.over_tls => {
                misconfigured("a Unix socket does not support TLS; use TCP, or turn TLS off")
            }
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

    /// Returns the nodes through which a cluster is discovered. Other topologies have none.
    #[cfg(feature = "cluster")]
    pub(crate) fn seeds(&self) -> &[(String, u16)] {
        match &self.topology {
            Topology::Cluster { nodes } => nodes,
            _ => &[],
        }
    }

    /// Returns the sentinels, if the master is discovered through them.
    pub(crate) fn sentinels(&self) -> Option<&Sentinels> {
        match &self.topology {
            Topology::Sentinel(sentinels) => Some(sentinels),
            _ => None,
        }
    }

    #[cfg(feature = "sentinel")]
    pub(crate) fn is_over_tls(&self) -> bool {
        self.over_tls
    }
}

impl fmt::Debug for RedisConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisConfig")
            .field("topology", &self.topology)
            .field("over_tls", &self.over_tls)
            .field("files", &self.files)
            .field("user", &self.login.user)
            .field("password", &self.login.password.as_ref().map(|_| "***"))
            .field("source", &self.source)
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
        let why = |config: RedisConfig| config.check().err().unwrap().to_string();
        let here = || RedisConfig::tcp("h", 1);
        assert!(why(here().user("locks")).contains("set a password too"));
        assert!(why(here().connect_timeout(Duration::ZERO)).contains("`connect_timeout` is zero"));
        assert!(why(here().fencing_ttl(Duration::ZERO)).contains("expected 60s to "));
        assert!(why(here().replicas(0, Duration::from_secs(1))).contains("`replicas` is 0"));
        let sentinels = RedisConfig::sentinel("s", [("h", 1)]).sentinel_user("locks");
        assert!(why(sentinels).contains("set `sentinel_password` too"));
        let cluster = RedisConfig::cluster([("h", 1)]).database(3);
        let error = cluster.check().err().unwrap();
        assert!(error.to_string().contains("database 0"), "{error}");
    }
}
