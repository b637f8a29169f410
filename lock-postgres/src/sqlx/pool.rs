//! Takes connections from the application's pool, and opens others like them.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lock_core::Result;
use lock_core::connection::{Credentials, Login};
use sqlx_core::Error as SqlxError;
use sqlx_postgres::{PgConnectOptions, PgPool};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use super::connection::SqlxConnection;
use super::error::translate_connecting;
use super::{sqlx_core, sqlx_postgres};
use crate::driver::{Connection, Driver};

/// How long opening a connection outside the application's pool may take.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an idle connection has to respond when another one has gone silent.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// The application's pool.
#[derive(Clone)]
pub(super) struct SqlxPool {
    pub(super) pool: PgPool,
    login: Arc<Login>,
}

impl SqlxPool {
    pub(super) fn new(pool: PgPool) -> Self {
        let options = pool.connect_options();
        let server = format!("{}:{}", options.get_host(), options.get_port());
        Self { pool, login: Arc::new(Login::new(server, Credentials::default())) }
    }

    /// Returns the pool's current options, whose password the application may have replaced.
    pub(super) fn options(&self) -> PgConnectOptions {
        PgConnectOptions::clone(&self.pool.connect_options())
    }

    /// Creates a separate pool for one connection. Unlike a plain connection, it runs the
    /// application's hooks, such as an `after_connect` that sets the role.
    pub(super) fn sibling(&self, options: PgConnectOptions) -> PgPool {
        let pool = self.pool.options().clone().max_connections(1).min_connections(0);
        let pool = pool.max_lifetime(None).idle_timeout(None).acquire_timeout(CONNECT_TIMEOUT);
        pool.connect_lazy_with(options)
    }

    /// Translates the outcome of connecting, with a grace period for a password that is rotating.
    pub(super) fn observe<T>(&self, result: Result<T, SqlxError>) -> Result<T> {
        self.login.observe(result.map_err(translate_connecting))
    }
}

#[async_trait]
impl Driver for SqlxPool {
    async fn checkout(&self) -> Result<Box<dyn Connection>> {
        let mut retries = self.pool.size();
        let start = Instant::now();
        loop {
            let acquired = match self.pool.acquire().await {
                // A short `acquire_timeout` must not fail a renewal before it tries the reserve.
                Err(SqlxError::PoolTimedOut) if start.elapsed() < CONNECT_TIMEOUT => continue,
                result => self.observe(result)?,
            };
            let mut connection = SqlxConnection::new(acquired, &self.pool);
            match connection.check_idle().await {
                Ok(()) => return Ok(Box::new(connection)),
                Err(error) if retries == 0 => return Err(translate_connecting(error)),
                Err(_) => retries -= 1,
            }
        }
    }

    async fn open_reserve(&self) -> Result<Box<dyn Connection>> {
        let acquired = self.observe(self.sibling(self.options()).acquire().await)?;
        Ok(Box::new(SqlxConnection::new(acquired, &self.pool)))
    }

    fn idle(&self) -> usize {
        self.pool.num_idle()
    }

    fn size(&self) -> usize {
        self.pool.size() as usize
    }

    fn close_event(&self) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        Some(Box::pin(self.pool.close_event()))
    }

    /// sqlx does not say when a connection was last used, so all idle ones are pinged concurrently.
    fn evict_silent(&self, _: Duration) {
        let Ok(runtime) = Handle::try_current() else { return };
        for idle in std::iter::from_fn(|| self.pool.try_acquire()).take(self.idle()) {
            let mut connection = SqlxConnection::new(idle, &self.pool);
            runtime.spawn(async move { timeout(PING_TIMEOUT, connection.ping()).await });
        }
    }
}
