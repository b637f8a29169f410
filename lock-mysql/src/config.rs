//! Provider configuration.

use std::fmt;
use std::time::Duration;

use mysql_async::{Opts, Pool};

/// Configuration for a [`MysqlProvider`](crate::MysqlProvider).
///
/// # Examples
///
/// ```
/// use lock_mysql::{MysqlConfig, mysql_async::OptsBuilder};
///
/// let server = OptsBuilder::default().ip_or_hostname("db-1").user(Some("app"));
/// let config = MysqlConfig::new(server.db_name(Some("app"))).migrate(true);
/// ```
#[derive(Clone)]
pub struct MysqlConfig {
    pub(crate) source: Source,
    pub(crate) migrate: bool,
    pub(crate) connections: usize,
    pub(crate) connect_timeout: Duration,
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
        Self { source, migrate: false, connections: 10, connect_timeout: Duration::from_secs(5) }
    }

    /// Sets whether to create missing tables when connecting. The default is `false`.
    #[must_use]
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.migrate = migrate;
        self
    }

    /// Sets the maximum number of connections, and so of concurrent requests. The default is 10.
    #[must_use]
    pub fn connections(mut self, max: usize) -> Self {
        self.connections = max.max(1);
        self
    }

    /// Sets the timeout for opening a connection. The default is five seconds.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }
}

impl fmt::Debug for MysqlConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MysqlConfig").field("migrate", &self.migrate).finish_non_exhaustive()
    }
}
