//! The configuration of a provider.

use std::path::PathBuf;
use std::time::Duration;

use deadpool_postgres::Pool;
use lock_core::Result;
use tokio_postgres::Config;
#[cfg(doc)]
use tokio_postgres::config::SslMode;

use crate::error::misconfigured;
use crate::schema::check_name;

/// Describes the database that stores the locks, and the settings of the provider.
///
/// # Examples
///
/// ```no_run
/// use std::time::Duration;
///
/// use lock_postgres::tokio_postgres::Config;
/// use lock_postgres::{PostgresConfig, PostgresProvider};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let server: Config = "host=db-1,db-2 user=app password=secret dbname=app".parse()?;
/// let config = PostgresConfig::new(server)
///     .schema("locks")
///     .migrate(true)
///     .connections(20)
///     .idle_ttl(Duration::from_secs(24 * 3600));
/// let provider = PostgresProvider::connect(config).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "nothing is connected until `PostgresProvider::connect` is called"]
pub struct PostgresConfig {
    pub(crate) source: Source,
    pub(crate) schema: String,
    pub(crate) migrate: bool,
    pub(crate) idle_ttl: Duration,
    pub(crate) connections: usize,
    pub(crate) listen: Option<Config>,
    pub(crate) certificates: Certificates,
}

/// The PEM files for TLS.
#[derive(Clone, Default)]
pub(crate) struct Certificates {
    /// The roots by which the server is verified, instead of those of the system.
    pub(crate) ca: Option<PathBuf>,
    /// The certificate of the client, and its key.
    pub(crate) client: Option<(PathBuf, PathBuf)>,
}

/// What opens the connections.
#[derive(Clone)]
pub(crate) enum Source {
    Server(Box<Config>),
    Pool(Pool),
}

impl PostgresConfig {
    /// Configures a provider that connects to a server with a pool of its own.
    ///
    /// **TLS is used only if the [`SslMode`] is `Require`.** If there are several hosts, or a name
    /// leads to several addresses, the provider connects to the primary among them.
    pub fn new(server: Config) -> Self {
        Self::with_source(Source::Server(Box::new(server)))
    }

    /// Configures a provider that uses the application's pool.
    ///
    /// Waiters poll unless [`listen`](Self::listen) is set, because a pooled connection cannot
    /// listen. The pool determines the number of connections and the certificates.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_postgres::tokio_postgres::{Config, NoTls};
    /// use lock_postgres::{PostgresConfig, deadpool_postgres};
    ///
    /// let server: Config = "host=localhost user=app".parse()?;
    /// let manager = deadpool_postgres::Manager::new(server.clone(), NoTls);
    /// let pool = deadpool_postgres::Pool::builder(manager).build()?; // yours
    /// let config = PostgresConfig::pool(pool).listen(server);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn pool(pool: Pool) -> Self {
        Self::with_source(Source::Pool(pool))
    }

    fn with_source(source: Source) -> Self {
        Self {
            source,
            schema: "locks".into(),
            migrate: false,
            idle_ttl: Duration::from_secs(3600),
            connections: 10,
            listen: None,
            certificates: Certificates::default(),
        }
    }

    /// Sets the schema of the tables and functions. The default is `locks`.
    pub fn schema(mut self, schema: impl Into<String>) -> Self {
        self.schema = schema.into();
        self
    }

    /// Sets whether connecting creates the tables and functions if they are missing, and upgrades
    /// them if they are older. The default is `false`.
    ///
    /// The user must own the schema, or be allowed to create it. Otherwise, connecting fails if the
    /// schema is missing, and logs a warning if it is older. Alternatively, run the SQL of
    /// [`schema_sql`](crate::schema_sql) yourself.
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.migrate = migrate;
        self
    }

    /// Sets how long a key that nobody uses keeps its row. The default is one hour.
    ///
    /// Only the size of the table depends on this. Fencing tokens keep growing in any case.
    pub fn idle_ttl(mut self, ttl: Duration) -> Self {
        self.idle_ttl = ttl;
        self
    }

    /// Sets the maximum size of the provider's own pool. The default is 10.
    ///
    /// Each request occupies one connection while it runs. One more connection listens for
    /// notifications once somebody waits. While the pool is exhausted, renewals and releases open
    /// up to four more.
    pub fn connections(mut self, most: usize) -> Self {
        self.connections = most;
        self
    }

    /// Sets the address for the listening connection, which must lead to the server itself.
    ///
    /// Without it, waiters behind a pooler poll.
    pub fn listen(mut self, server: Config) -> Self {
        self.listen = Some(server);
        self
    }

    /// Sets the PEM file with the root certificates for verifying the server. The default is the
    /// system's roots.
    ///
    /// It matters only if the [`SslMode`] of the server is `Require`.
    #[cfg(feature = "tls")]
    #[cfg_attr(docsrs, doc(cfg(feature = "tls")))]
    pub fn ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.certificates.ca = Some(file.into());
        self
    }

    /// Sets the PEM files with the certificate of the client and its key, for servers that require
    /// one.
    ///
    /// It matters only if the [`SslMode`] of the server is `Require`.
    #[cfg(feature = "tls")]
    #[cfg_attr(docsrs, doc(cfg(feature = "tls")))]
    pub fn client_certificate(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.certificates.client = Some((certificate.into(), key.into()));
        self
    }

    /// Rejects invalid settings.
    pub(crate) fn check(&self) -> Result<()> {
        check_name(&self.schema)?;
        if !(1..=1000).contains(&self.connections) {
            return Err(misconfigured("`connections` must be between 1 and 1000"));
        }
        Ok(())
    }
}

impl std::fmt::Debug for PostgresConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PostgresConfig").field("schema", &self.schema).finish_non_exhaustive()
    }
}
