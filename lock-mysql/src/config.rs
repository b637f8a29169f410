//! Where the server is, and how to use it.

use std::fmt;
use std::time::Duration;

use mysql_async::{Opts, Pool};

/// The settings of a [`MysqlProvider`](crate::MysqlProvider).
///
/// # Examples
///
/// ```
/// use lock_mysql::{MysqlConfig, mysql_async::OptsBuilder};
///
/// let server = OptsBuilder::default().ip_or_hostname("db-1").user(Some("app")).db_name(Some("app"));
/// let config = MysqlConfig::new(server).migrate(true);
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
    /// Describes a server, with a database for the tables of the locks.
    pub fn new(server: impl Into<Opts>) -> Self {
        Self::of(Source::Server(server.into()))
    }

    /// Uses the pool of an application, in whose database the tables of the locks are.
    ///
    /// The pool belongs to one runtime. So do its locks.
    pub fn pool(pool: Pool) -> Self {
        Self::of(Source::Pool(pool))
    }

    fn of(source: Source) -> Self {
        Self { source, migrate: false, connections: 10, connect_timeout: Duration::from_secs(5) }
    }

    /// Sets whether connecting creates the tables if they are missing. The default is `false`.
    #[must_use]
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.migrate = migrate;
        self
    }

    /// Sets the largest number of requests under way, each on a connection of its own. The default
    /// is 10.
    #[must_use]
    pub fn connections(mut self, most: usize) -> Self {
        self.connections = most.max(1);
        self
    }

    /// Sets how long opening a connection can take. The default is five seconds.
    #[must_use]
    pub fn connect_timeout(mut self, limit: Duration) -> Self {
        self.connect_timeout = limit;
        self
    }
}

impl fmt::Debug for MysqlConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MysqlConfig").field("migrate", &self.migrate).finish_non_exhaustive()
    }
}
