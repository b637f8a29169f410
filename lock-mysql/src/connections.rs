//! Lends a connection for each request.

use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use mysql_async::consts::StatusFlags;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Opts, Params, Row};
use tokio::runtime::{Handle, Id};
use tokio::time::timeout;

use crate::config::{MysqlConfig, Source};
use crate::error::{is_broken, misconfigured, translate_connecting};

/// The rows of a statement, and how many rows it has changed.
pub(crate) type Answer = mysql_async::Result<(Vec<Row>, u64)>;

/// The connections to a server, or the pool of an application.
pub(crate) struct Connections {
    source: Source,
    limit: Duration,
    /// The idle ones. The driver serves a connection only in the runtime that has opened it.
    idle: Mutex<Vec<(Id, Conn)>>,
    most: usize,
    /// Where the pool of the application connects to.
    server: OnceLock<Opts>,
}

/// How long a request waits for the pool of an application. Then it opens a connection of its own.
const PATIENCE: Duration = Duration::from_millis(500);

/// Returns whether the last statement was a transaction of its own.
fn commits(connection: &Conn) -> bool {
    connection.last_ok_packet().is_none_or(|answer| {
        let status = answer.status_flags();
        status.contains(StatusFlags::SERVER_STATUS_AUTOCOMMIT)
            && !status.contains(StatusFlags::SERVER_STATUS_IN_TRANS)
    })
}

impl Connections {
    pub(crate) fn new(config: &MysqlConfig) -> Self {
        #[cfg(feature = "tls")]
        if let Source::Server(server) = &config.source
            && server.ssl_opts().is_some()
        {
            crate::tls::install_crypto_provider();
        }
        Self {
            source: config.source.clone(),
            limit: config.connect_timeout,
            idle: Mutex::default(),
            most: config.connections,
            server: OnceLock::new(),
        }
    }

    /// Returns the settings of the connections. Those of a pool are known once it has lent one.
    pub(crate) fn server(&self) -> Option<&Opts> {
        match &self.source {
            Source::Server(server) => Some(server),
            Source::Pool(_) => self.server.get(),
        }
    }

    /// Runs a statement. Returns its rows, and how many it has changed, or the error of the driver.
    ///
    /// If the future is dropped, the driver closes the connection.
    pub(crate) async fn run(&self, sql: &str, parameters: impl Into<Params>) -> Result<Answer> {
        let mut connection = self.take().await?;
        let rows = connection.exec(sql, parameters.into()).await;
        let answer = rows.map(|rows| (rows, connection.affected_rows()));
        let is_open = answer.is_ok() && !commits(&connection);
        if is_open || answer.as_ref().is_err_and(is_broken) {
            self.idle().clear(); // the others may be in the same state
            drop(connection.disconnect().await);
        } else {
            self.give_back(connection);
        }
        if is_open {
            let message = "a connection has a transaction open or `autocommit` off, so nothing would be committed; \
                           let the pool reset its connections";
            return Err(misconfigured(message).with_effect(Effect::Unknown));
        }
        Ok(answer)
    }

    async fn take(&self) -> Result<Conn> {
        let runtime = Handle::current().id();
        let idle = {
            let mut idle = self.idle();
            idle.iter().rposition(|(id, _)| *id == runtime).map(|at| idle.swap_remove(at).1)
        };
        if let Some(connection) = idle {
            return Ok(connection);
        }
        let opening = async {
            match &self.source {
                Source::Server(server) => Conn::new(server.clone()).await,
                Source::Pool(pool) => match timeout(PATIENCE, pool.get_conn()).await {
                    Ok(connection) => connection,
                    // Held locks must not depend on what the application does with its pool.
                    Err(_) => match self.server.get() {
                        Some(server) => Conn::new(server.clone()).await,
                        None => pool.get_conn().await,
                    },
                },
            }
        };
        let opened = timeout(self.limit, opening).await.map_err(|_| {
            let message = "no connection to the server within the time limit; it is overloaded, or it cannot be \
                           reached, or the pool of the application is exhausted";
            Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied)
        })?;
        let opened = opened.map_err(translate_connecting)?;
        self.server.get_or_init(|| opened.opts().clone());
        Ok(opened)
    }

    fn give_back(&self, connection: Conn) {
        if let Source::Server(_) = self.source {
            let mut idle = self.idle();
            idle.push((Handle::current().id(), connection));
            if idle.len() > self.most {
                idle.remove(0); // its runtime may have ended
            }
        }
    }

    fn idle(&self) -> std::sync::MutexGuard<'_, Vec<(Id, Conn)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
