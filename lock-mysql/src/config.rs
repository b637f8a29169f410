//! Provider configuration.

use std::fmt;
use std::time::Duration;

use lock_core::connection::CredentialSource;
use lock_core::{Error, Result};
use mysql_async::{Opts, Pool};

use crate::tls::Tls;

/// Configuration for a [`MysqlProvider`](crate::MysqlProvider).
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_mysql as mysql; }
/// use leasehold::mysql::{MysqlConfig, mysql_async::OptsBuilder};
///
/// let server = OptsBuilder::default().ip_or_hostname("db-1").user(Some("app"));
/// let config = MysqlConfig::new(server.db_name(Some("app"))).migrate(true);
/// ```
#[derive(Clone)]
pub struct MysqlConfig {
    pub(crate) source: Source,
    pub(crate) migrate: bool,
    pub(crate) queue: bool,
    pub(crate) connections: usize,
    pub(crate) connect_timeout: Duration,
    pub(crate) credentials: Option<CredentialSource>,
    pub(crate) cleartext: bool,
    /// Set only by a URL. Driver options carry their own TLS settings.
    pub(crate) tls: Option<Tls>,
}

#[derive(Clone)]
pub(crate) enum Source {
    Server(Opts),
    Pool(Pool),
}

impl MysqlConfig {
    /// Creates a configuration from driver options, which must name the lock tables' database.
    ///
    /// The provider overrides `prefer_socket`, which could silently connect it to a different local
    /// server, and `stmt_cache_size`. To use a Unix socket, set `socket` explicitly.
    ///
    /// Connections are encrypted only if the options have `SslOpts`. These are used unchanged, as
    /// are a [pool](Self::pool)'s. Unlike with a URL, the system's root certificates are not added,
    /// and the files are not reread.
    pub fn new(server: impl Into<Opts>) -> Self {
        Self::with_source(Source::Server(server.into()))
    }

    /// Creates a configuration that borrows connections from your application's pool.
    ///
    /// The lock tables live in the pool's database. A pool is tied to one Tokio runtime, so the
    /// provider must be used on that runtime too. If the pool is exhausted or its connections
    /// fail, the provider temporarily opens dedicated ones with the same options.
    ///
    /// **Create the pool with `prefer_socket(false)`.** Otherwise the driver opens the server's
    /// socket path locally, and may take locks on a different server that is listening there.
    pub fn pool(pool: Pool) -> Self {
        Self::with_source(Source::Pool(pool))
    }

    fn with_source(source: Source) -> Self {
        Self {
            source,
            migrate: false,
            queue: true,
            connections: 10,
            connect_timeout: Duration::from_secs(5),
            credentials: None,
            cleartext: false,
            tls: None,
        }
    }

    /// Sets whether to create missing tables when connecting. The default is `false`.
    ///
    /// If the tables exist, this changes nothing and needs no extra privilege.
    #[must_use]
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.migrate = migrate;
        self
    }

    /// Sets whether waiters are served in arrival order, which is the default. Otherwise they poll,
    /// which is faster for very short holds, but lets a busy client starve the others.
    ///
    /// Use the same setting in all clients of the database. Mixing is safe, but a client without
    /// the queue gets a key only when nobody is queued for it.
    #[must_use]
    pub fn queue(mut self, queue: bool) -> Self {
        self.queue = queue;
        self
    }

    /// Sets the number of connections that requests share, and so of concurrent requests. The
    /// default is 10.
    ///
    /// Renewals that your runtime cannot send, for example because it is blocked, can open as many
    /// again.
    #[must_use]
    pub fn connections(mut self, max: usize) -> Self {
        self.connections = max.max(1);
        self
    }

    /// Sets the timeout for each attempt to open a connection. The default is five seconds.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets a source that supplies the user and password for each new connection.
    ///
    /// An application's [pool](Self::pool) keeps logging in with its own credentials. The source
    /// applies to the dedicated connections that take over when those are rejected.
    #[must_use]
    pub fn credentials(mut self, source: CredentialSource) -> Self {
        self.credentials = Some(source);
        self
    }

    /// Sets whether to send the password unhashed if the server asks for `mysql_clear_password`,
    /// as it does for IAM tokens, PAM and LDAP. The default is `false`.
    ///
    /// Connecting fails with [`Misconfigured`](lock_core::ErrorKind::Misconfigured) unless TLS is
    /// required. In a URL, the option can also be spelled `allowCleartextPasswords` or
    /// `enable-cleartext-plugin`.
    #[must_use]
    pub fn cleartext_password(mut self, allow: bool) -> Self {
        self.cleartext = allow;
        self
    }

    /// Returns the driver options, which a pool does not reveal.
    pub(crate) fn server(&self) -> Option<&Opts> {
        match &self.source {
            Source::Server(server) => Some(server),
            Source::Pool(_) => None,
        }
    }

    /// Returns whether connections use TLS or plain text, depending on the server.
    pub(crate) fn negotiates_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(Tls::is_optional)
    }

    /// Fails if a clear-text password could reach `server` without TLS.
    pub(crate) fn check_cleartext(&self, server: &Opts) -> Result<()> {
        let requires_tls = match &self.tls {
            Some(tls) => tls.is_strict(),
            // The driver skips TLS on a Unix socket.
            None => server.ssl_opts().is_some() && server.socket().is_none(),
        };
        if self.cleartext && !requires_tls {
            let message = "`cleartext_password` is allowed only over TLS; use `sslmode=require`";
            return Err(Error::misconfigured(message));
        }
        Ok(())
    }
}

impl fmt::Debug for MysqlConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MysqlConfig").field("migrate", &self.migrate).finish_non_exhaustive()
    }
}
