//! Configures and connects a provider over a sqlx pool.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::require_runtime;
use lock_core::{Error, ErrorKind, Result};
use sqlx_core::connection::Connection as _;
use sqlx_core::executor::Executor as _;
use sqlx_postgres::{PgConnectOptions, PgPool, Postgres};
use tokio::time::timeout;

use super::error::translate;
use super::listener::{SqlxListener, check_listen, connect_directly};
use super::pool::SqlxPool;
use super::{sqlx_core, sqlx_postgres};
use crate::checks::{check_privileges, check_server, store_id};
use crate::net::waiters::Listener;
use crate::ops::store::Setup;
use crate::provider::{PostgresProvider, info};
use crate::schema::{check_name, installed, prepare};

/// The timeouts for each group of checks, and for creating or upgrading the schema. The latter
/// takes less than a second, but clients that start together take turns.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of a provider that uses the application's sqlx pool.
///
/// Each request borrows a connection while it runs, so holding a lock occupies none. Outside the
/// pool's limit, the provider opens one connection for waiters to listen on, and up to four for
/// renewals and releases while the pool is exhausted.
///
/// See the [module documentation](super) for an example.
#[derive(Clone)]
#[must_use = "nothing happens until `connect` is called"]
pub struct SqlxConfig {
    pool: PgPool,
    schema: String,
    migrate: bool,
    idle_ttl: Duration,
    listen: Option<PgConnectOptions>,
}

impl SqlxConfig {
    /// Configures a provider that shares `pool` with the application.
    pub fn new(pool: PgPool) -> Self {
        let idle_ttl = Duration::from_hours(1);
        Self { pool, schema: "locks".into(), migrate: false, idle_ttl, listen: None }
    }

    /// Sets the schema of the tables and functions. The default is `locks`.
    pub fn schema(mut self, schema: impl Into<String>) -> Self {
        self.schema = schema.into();
        self
    }

    /// Sets whether connecting creates or upgrades the schema, like
    /// [`PostgresConfig::migrate`](crate::PostgresConfig::migrate). The default is `false`.
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.migrate = migrate;
        self
    }

    /// Sets how long an unused key keeps its row. The default is one hour.
    pub fn idle_ttl(mut self, ttl: Duration) -> Self {
        self.idle_ttl = ttl;
        self
    }

    /// Sets the server's own address for the listening connection.
    ///
    /// This is only useful if the pool connects to a pooler, in which case waiters otherwise poll.
    pub fn listen(mut self, server: PgConnectOptions) -> Self {
        self.listen = Some(server);
        self
    }

    /// Checks that the database can store locks, and returns the provider.
    ///
    /// # Errors
    ///
    /// The same as [`PostgresProvider::connect`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, a migration is applied completely or not at all.
    pub async fn connect(self) -> Result<PostgresProvider> {
        require_runtime()?;
        check_name(&self.schema)?;
        let pool = SqlxPool::new(self.pool.clone());
        let schema = &*self.schema;

        let route = in_time(route(&pool)).await?;
        in_time(check_server(&pool, !route.is_direct)).await?;
        if let Some(server) = self.listen.clone() {
            in_time(check_listen(&pool, server)).await?;
        }

        let version = in_time(installed(&pool, schema)).await?;
        let prepared = prepare(&pool, schema, version, self.migrate, MIGRATION_TIMEOUT).await?;
        in_time(check_privileges(&pool, schema)).await?;

        let size = usize::try_from(self.pool.options().get_max_connections()).unwrap_or(usize::MAX);
        let address = std::ptr::from_ref(self.pool.options()).addr();
        let mut info = info(size).with_store_alias(("sqlx pool", address, schema));
        if let Ok(Some(id)) = timeout(CHECK_TIMEOUT, store_id(&pool, schema)).await {
            info = info.with_store_id(&*id);
        }

        let listens = route.is_direct || self.listen.is_some();
        let listener = SqlxListener { pool: pool.clone(), server: self.listen };
        let setup = Setup {
            driver: Arc::new(pool),
            is_shared: true,
            prepares: route.prepares,
            prepared,
            listener: listens.then(|| Listener::new(listener)),
            schema: self.schema,
            idle_ttl: self.idle_ttl,
        };
        in_time(PostgresProvider::start(info, setup)).await
    }
}

/// What the pool's connections support.
#[derive(Default)]
struct Route {
    /// Whether no pooler is in between.
    is_direct: bool,
    prepares: bool,
}

/// Probes with a separate connection. That also reports an unreachable server immediately, whereas
/// the pool would retry until its own timeout.
async fn route(pool: &SqlxPool) -> Result<Route> {
    let Some(mut probe) = connect_directly(pool.options()).await? else {
        return Ok(Route::default());
    };
    // If its statement cache is disabled, sqlx never closes the statements that it prepares.
    probe.execute(sqlx_core::query::query::<Postgres>("SELECT 1")).await.map_err(translate)?;
    let prepares = probe.cached_statements_size() > 0;
    drop(probe.close().await);
    Ok(Route { is_direct: true, prepares })
}

async fn in_time<T>(checks: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(CHECK_TIMEOUT, checks).await.unwrap_or_else(|_| {
        let message = format!(
            "no response within {CHECK_TIMEOUT:?}; the pool is exhausted or cannot reach the server"
        );
        Err(Error::new(ErrorKind::Unavailable, message))
    })
}

impl fmt::Debug for SqlxConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlxConfig").field("schema", &self.schema).finish_non_exhaustive()
    }
}
