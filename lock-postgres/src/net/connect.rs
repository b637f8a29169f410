//! Opens a provider's pool, detects poolers, and checks the server.

use std::sync::Arc;
use std::time::Duration;

use lock_core::connection::CredentialSource;
use lock_core::{Error, ErrorKind, Result};
use tokio::time::timeout;

use crate::checks::{check_privileges, check_server, store_id};
use crate::config::{PostgresConfig, Source};
use crate::driver::{Connection, Driver, column, report};
use crate::net::dial::{CONNECT_TIMEOUT, Dialer, connect_timeout};
use crate::net::native::{NativePool, OwnManager};
use crate::schema::{Prepared, installed, prepare};

/// Session settings, and the one whose value proves that no pooler has dropped them.
struct Settings {
    options: &'static str,
    marker: &'static str,
    value: &'static str,
}

/// The settings of each pooled session.
///
/// | setting | reason |
/// |---|---|
/// | `client_connection_check_interval` | Ends a request whose client has disconnected. The unusual value identifies the session as this provider's. |
/// | `default_transaction_isolation` | Each request must see all earlier ones. |
const SESSION: Settings = Settings {
    options: "-c client_connection_check_interval=1013ms \
              -c default_transaction_isolation=read\\ committed",
    marker: "client_connection_check_interval",
    value: "1013ms",
};

/// A setting that every server accepts and that has no effect. It only detects poolers.
const DIRECT: Settings =
    Settings { options: "-c locks.direct=on", marker: "locks.direct", value: "on" };

/// SQLSTATE classes that are unrelated to the settings: a rejected login, an unknown database, and
/// a server that is not accepting connections. Any other error leads to a retry without the
/// settings, because each pooler rejects them with a different code.
const UNRELATED: [&str; 4] = ["28", "3D", "53", "57"];

/// The timeouts for each group of checks and for a migration, in multiples of the connect timeout.
/// A migration takes less than a second, but clients that start together run it in turn.
const CHECKS: u32 = 5;
const MIGRATION: u32 = 15;

/// A provider's connections.
pub(crate) struct Connections {
    pub(crate) driver: Arc<dyn Driver>,
    /// The maximum size of the pool.
    pub(crate) size: usize,
    /// Whether a pooler may run each statement in a different session. If so, statements must not
    /// be prepared.
    pub(crate) pooled: bool,
    /// Opens the listening connection, if notifications are available.
    pub(crate) listen: Option<Dialer>,
    pub(crate) prepared: Prepared,
    /// The store id, if the server revealed it.
    pub(crate) store_id: Option<String>,
}

/// Opens the first connection, and checks the server and the schema.
pub(crate) async fn connect(config: &PostgresConfig) -> Result<Connections> {
    config.check()?;
    let limit = match &config.source {
        Source::Server(server) => connect_timeout(server).max(CONNECT_TIMEOUT),
        Source::Pool(_) => CONNECT_TIMEOUT,
    };

    // Up to three logins precede the first that works: with and without settings, and for `listen`.
    let source = config.credentials.as_ref().map_or(Duration::ZERO, CredentialSource::timeout);
    let first = limit.saturating_mul(CHECKS).saturating_add(source.saturating_mul(3));
    let connections = in_time(config, first, open_checked(config)).await?;

    let pool = &*connections.driver;
    let schema = &*config.schema;
    let installed = in_time(config, limit.saturating_mul(CHECKS), installed(pool, schema)).await?;
    let prepared =
        prepare(pool, schema, installed, config.migrate, limit.saturating_mul(MIGRATION)).await?;
    in_time(config, limit.saturating_mul(CHECKS), check_privileges(pool, schema)).await?;

    let store_id = timeout(limit, store_id(pool, schema)).await.ok().flatten();
    Ok(Connections { prepared, store_id, ..connections })
}

async fn in_time<T>(
    config: &PostgresConfig,
    limit: Duration,
    checks: impl Future<Output = Result<T>>,
) -> Result<T> {
    timeout(limit, checks).await.unwrap_or_else(|_| {
        let slow_link = match config.source {
            Source::Server(_) => ", or the link is slow and needs a larger `connect_timeout`",
            Source::Pool(_) => "",
        };
        let message = format!(
            "the startup checks timed out after {limit:?}; a pooler or the application's pool may \
             have no free connection{slow_link}"
        );
        Err(Error::new(ErrorKind::Unavailable, message))
    })
}

/// Opens the first connection, and checks the server.
async fn open_checked(config: &PostgresConfig) -> Result<Connections> {
    let (driver, size, direct): (Arc<dyn Driver>, _, _) = match &config.source {
        Source::Pool(pool) => {
            (Arc::new(NativePool::shared(pool.clone())), pool.status().max_size, None)
        }
        Source::Server(server) => {
            let dialer = Dialer::new(server, config);
            let size = config.connections;
            match open_with(SESSION, &dialer, size).await? {
                Some(pool) => (Arc::new(pool), size, Some(dialer)),
                None => (Arc::new(NativePool::own(dialer, size)?), size, None),
            }
        }
    };

    let pooled = direct.is_none();
    check_server(&*driver, pooled).await?;

    let listen = config.listen.as_ref().map(|listen| Dialer::for_listener(listen, config));
    if let Some(listen) = &listen {
        check_listen(listen, &*driver).await?;
    }
    let listen = listen.or(direct);
    Ok(Connections { driver, size, pooled, listen, prepared: Prepared::default(), store_id: None })
}

/// Opens a pool whose sessions have `settings`, or returns `None` if they cannot be applied.
///
/// Poolers either reject or ignore the settings. Servers on Windows reject one of [`SESSION`].
async fn open_with(
    settings: Settings,
    dialer: &Dialer,
    size: usize,
) -> Result<Option<NativePool<OwnManager>>> {
    let pool = NativePool::own(dialer.with_options(settings.options), size)?;
    let is_related = |(code, _): (&str, &str)| !UNRELATED.iter().any(|one| code.starts_with(one));
    let mut connection = match pool.checkout().await {
        Err(error) if report(&error).is_some_and(is_related) => return Ok(None),
        other => other?,
    };
    let show = format!("SELECT current_setting('{}', true) AS value", settings.marker);
    let row = connection.query_one(&show).await?;
    Ok((column::<Option<&str>>(&row, "value")? == Some(settings.value)).then_some(pool))
}

/// Rejects a `listen` address that would receive no notifications: a pooler, a standby, or another
/// server or database.
async fn check_listen(listen: &Dialer, locks: &dyn Driver) -> Result<()> {
    let unreachable = |error: Error| {
        Error::new(error.kind(), "cannot connect to the address in `listen`").with_source(error)
    };
    let Some(pool) = open_with(DIRECT, listen, 1).await.map_err(unreachable)? else {
        // Reports the error if the settings were not its cause.
        listen.open().await.map_err(unreachable)?;
        return Err(Error::misconfigured(
            "`listen` points to a pooler, which does not forward notifications; use the server's \
             direct address",
        ));
    };

    let mut listener = pool.checkout().await?;
    let mut locks = locks.checkout().await?;
    let listens = database(&mut listener).await?;
    let stores = database(&mut locks).await?;
    if listens != stores {
        return Err(Error::misconfigured(format!(
            "`listen` names the database `{listens}`, but the locks are in `{stores}`; add \
             `/{stores}` to its address"
        )));
    }

    // An advisory lock conflicts only within the same server and database.
    let take = "SELECT n, pg_try_advisory_lock(n) FROM (SELECT (random() * 9e18)::bigint) r (n)";
    let number: i64 = column(&listener.query_one(take).await?, "n")?;
    let take = format!("SELECT pg_try_advisory_xact_lock({number}) AS is_free");
    let row = locks.query_one(&take).await?;
    listener.close(); // releases the advisory lock
    if column(&row, "is_free")? {
        return Err(Error::misconfigured(
            "`listen` points to another server, such as a standby, which receives no \
             notifications; use the primary's address",
        ));
    }
    Ok(())
}

async fn database(connection: &mut Box<dyn Connection>) -> Result<String> {
    column(&connection.query_one("SELECT current_database()::text AS name").await?, "name")
}
