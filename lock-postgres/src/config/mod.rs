//! The configuration of a provider.

pub(crate) mod addresses;
#[cfg(feature = "tls-no-provider")]
mod host_name;
pub(crate) mod identity;
pub(crate) mod pgpass;
pub(crate) mod tls;
pub(crate) mod url;
#[cfg(feature = "tls-no-provider")]
mod verifier;

use std::path::PathBuf;
use std::time::Duration;

use deadpool_postgres::Pool;
use lock_core::connection::CredentialSource;
use lock_core::{Error, Result};
use tokio_postgres::Config;
#[cfg(doc)]
use tokio_postgres::config::SslMode;

use crate::config::tls::Tls;
use crate::schema::check_name;

/// The database that stores the locks, and the provider's settings.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_postgres as postgres; }
/// use std::time::Duration;
///
/// use leasehold::postgres::tokio_postgres::Config;
/// use leasehold::postgres::{PostgresConfig, PostgresProvider};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let server: Config = "host=db-1,db-2 user=app password=secret dbname=app".parse()?;
/// let config = PostgresConfig::new(server)
///     .schema("locks")
///     .migrate(true)
///     .connections(20)
///     .idle_ttl(Duration::from_hours(24));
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
    pub(crate) tls: Tls,
    pub(crate) credentials: Option<CredentialSource>,
    /// The password files to search if there is no other password.
    pub(crate) password_files: Vec<PathBuf>,
}

/// Where connections come from.
#[derive(Clone)]
pub(crate) enum Source {
    Server(Box<Config>),
    Pool(Pool),
}

impl PostgresConfig {
    /// Configures a provider that opens its own connection pool.
    ///
    /// With the `tls` feature, the default [`SslMode`] encrypts if the server can, and `Require`
    /// also verifies its certificate. If there are several hosts, or a name resolves to several
    /// addresses, the provider connects to the primary. Unlike [`from_url`](Self::from_url), this
    /// ignores environment variables.
    pub fn new(server: Config) -> Self {
        Self::with_source(Source::Server(Box::new(server)))
    }

    /// Configures a provider that uses the application's pool.
    ///
    /// Waiters poll unless [`listen`](Self::listen) is set, because a pooled connection cannot
    /// listen. The pool determines the number of connections, their credentials and TLS.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_postgres as postgres; }
    /// use leasehold::postgres::tokio_postgres::{Config, NoTls};
    /// use leasehold::postgres::{PostgresConfig, deadpool_postgres};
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
            idle_ttl: Duration::from_hours(1),
            connections: 10,
            listen: None,
            tls: Tls::default(),
            credentials: None,
            password_files: Vec::new(),
        }
    }

    /// Sets the schema that contains the tables and functions. The default is `locks`.
    pub fn schema(mut self, schema: impl Into<String>) -> Self {
        self.schema = schema.into();
        self
    }

    /// Sets whether connecting creates or upgrades the schema. The default is `false`.
    ///
    /// The user needs the privileges that [`schema_sql`](crate::schema_sql) lists, and for an
    /// upgrade must own the tables and functions. Otherwise, connecting fails if the schema is
    /// missing, and logs a warning if it is outdated. Alternatively, run that SQL yourself.
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.migrate = migrate;
        self
    }

    /// Sets how long an unused key keeps its row. The default is one hour.
    ///
    /// This affects only the size of the table. Fencing tokens keep increasing regardless.
    pub fn idle_ttl(mut self, ttl: Duration) -> Self {
        self.idle_ttl = ttl;
        self
    }

    /// Sets the maximum size of the provider's own pool. The default is 10.
    ///
    /// Each request occupies one connection while it runs. One more connection listens for
    /// notifications once a caller waits. While the pool is exhausted, renewals and releases open
    /// up to four more, and so do renewals that the application's runtime cannot send.
    pub fn connections(mut self, max: usize) -> Self {
        self.connections = max;
        self
    }

    /// Sets the server's direct address, for the connection that listens for notifications.
    ///
    /// Without it, waiters behind a pooler poll.
    pub fn listen(mut self, server: Config) -> Self {
        self.listen = Some(server);
        self
    }

    /// Sets a source that supplies the user and password for each new connection.
    ///
    /// It also applies to [`listen`](Self::listen), unless that has a different password. It does
    /// not apply to the application's [`pool`](Self::pool).
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_core::*; pub use lock_postgres as postgres; }
    /// use leasehold::connection::{CredentialSource, Credentials};
    /// use leasehold::postgres::PostgresConfig;
    ///
    /// let secret = CredentialSource::from_fn(|_| async {
    ///     std::fs::read_to_string("/run/secrets/db").map(Credentials::from_password)
    /// });
    /// let config = PostgresConfig::new("host=db-1 user=app".parse()?).credentials(secret);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn credentials(mut self, source: CredentialSource) -> Self {
        self.credentials = Some(source);
        self
    }

    /// Sets the PEM file with the root certificates that verify the server. The default is the
    /// system's roots.
    ///
    /// TCP connections then require TLS, unless the [`SslMode`] is `Disable`. `Require` also checks
    /// the host name. The file is read again after a failed login.
    #[cfg(feature = "tls-no-provider")]
    #[cfg_attr(docsrs, doc(cfg(any(feature = "tls", feature = "tls-no-provider"))))]
    pub fn ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.tls.files.ca = Some(file.into());
        self.tls.keeps_system_roots = false;
        self.tls.has_own_files = true;
        self
    }

    /// Sets the PEM files with the client certificate and its key, for servers that require one.
    ///
    /// TCP connections then require TLS, unless the [`SslMode`] is `Disable`. The files are read
    /// again after a failed login.
    #[cfg(feature = "tls-no-provider")]
    #[cfg_attr(docsrs, doc(cfg(any(feature = "tls", feature = "tls-no-provider"))))]
    pub fn client_certificate(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.tls.files.client = Some((certificate.into(), key.into()));
        self.tls.has_optional_client = false;
        self.tls.has_own_files = true;
        self
    }

    /// Uses the application's TLS configuration instead of [`ca`](Self::ca),
    /// [`client_certificate`](Self::client_certificate) and the default crypto provider.
    ///
    /// TCP connections then require TLS, unless the [`SslMode`] is `Disable` or the URL or
    /// `PGSSLMODE` says `prefer`. Certificates are verified only as `config` specifies.
    #[cfg(feature = "tls-no-provider")]
    #[cfg_attr(docsrs, doc(cfg(any(feature = "tls", feature = "tls-no-provider"))))]
    pub fn tls_config(mut self, config: rustls::ClientConfig) -> Self {
        self.tls.custom = Some(tokio_postgres_rustls::MakeRustlsConnect::new(config));
        self.tls.files = lock_core::connection::TlsFiles::default();
        self
    }

    /// Rejects invalid settings.
    pub(crate) fn check(&self) -> Result<()> {
        check_name(&self.schema)?;
        if !(1..=1000).contains(&self.connections) {
            return Err(Error::misconfigured("`connections` must be between 1 and 1000"));
        }
        Ok(())
    }
}

impl std::fmt::Debug for PostgresConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PostgresConfig").field("schema", &self.schema).finish_non_exhaustive()
    }
}
