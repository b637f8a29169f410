//! The listening connection, which is separate from the application's pool.

use async_trait::async_trait;
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use sqlx_core::connection::Connection as _;
use sqlx_core::executor::Executor as _;
use sqlx_core::row::Row as _;
use sqlx_postgres::{PgConnectOptions, PgConnection, PgListener, PgPool};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::error::{server_report, translate, translate_connecting};
use super::pool::{CONNECT_TIMEOUT, SqlxPool};
use super::{dynamic, sqlx_core, sqlx_postgres};
use crate::driver::{Driver as _, column};
use crate::net::waiters::{HEARTBEAT, Inbox, Listen, RANDOM_NUMBER, listen_sql};

/// Error classes that no startup option causes: a rejected login, an unknown database, and a server
/// that accepts no connections. Each pooler rejects options with a different code.
const UNRELATED_TO_OPTIONS: [&str; 4] = ["28", "3D", "53", "57"];

pub(super) struct SqlxListener {
    pub(super) pool: SqlxPool,
    /// Where to listen, unless that is the pool's own address.
    pub(super) server: Option<PgConnectOptions>,
}

#[async_trait]
impl Listen for SqlxListener {
    async fn listen(&self, inbox: Inbox) -> Result<(i64, Box<dyn Send>)> {
        let opened = timeout(CONNECT_TIMEOUT, self.open()).await;
        let (number, listener) = opened.map_err(|_| {
            // `connect_timeout` does not apply to this connection.
            let message = "timed out connecting; the server is overloaded or unreachable";
            Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied)
        })??;
        let (handle, dropped) = oneshot::channel::<()>();
        tokio::spawn(forward(listener, inbox, dropped, self.pool.pool.clone()));
        Ok((number, Box::new(handle)))
    }
}

impl SqlxListener {
    async fn open(&self) -> Result<(i64, PgListener)> {
        if self.pool.pool.is_closed() {
            return Err(translate_connecting(sqlx_core::Error::PoolClosed));
        }
        let options = self.server.clone().unwrap_or_else(|| self.pool.options());
        let opened = PgListener::connect_with(&self.pool.sibling(options)).await;
        let mut listener = self.pool.observe(opened)?;
        // A new session would lack the advisory lock, so the waiters must subscribe again.
        listener.eager_reconnect(false);
        let number = listener.fetch_one(RANDOM_NUMBER).await;
        let number = number.and_then(|row| row.try_get(0)).map_err(translate)?;
        listener.execute(dynamic(&listen_sql(number))).await.map_err(translate)?;
        Ok((number, listener))
    }
}

/// Forwards notifications until the connection fails, the provider is dropped or the pool closes.
async fn forward(
    mut listener: PgListener,
    inbox: Inbox,
    dropped: oneshot::Receiver<()>,
    pool: PgPool,
) {
    let receive = async {
        loop {
            match timeout(HEARTBEAT, listener.try_recv()).await {
                Ok(Ok(Some(notification))) => inbox.notify(notification.payload()),
                Ok(_) => return,
                Err(_) if inbox.has_waiters() => {
                    let Ok(Ok(_)) = timeout(HEARTBEAT, listener.execute("")).await else { return };
                }
                Err(_) => {}
            }
        }
    };

    tokio::select! {
        () = receive => {}
        _ = dropped => {}
        () = pool.close_event() => {}
    }
}

/// Connects to `server`, and returns the connection unless it leads to a pooler.
///
/// Poolers either reject or ignore an unknown startup option, whereas PostgreSQL stores it.
pub(super) async fn connect_directly(server: PgConnectOptions) -> Result<Option<PgConnection>> {
    let options = server.options([("locks.direct", "on")]);
    let mut connection = match PgConnection::connect_with(&options).await {
        Ok(connection) => connection,
        Err(error) => {
            let class = server_report(&error).and_then(|report| report.code().get(..2));
            let is_pooler = class.is_some_and(|class| !UNRELATED_TO_OPTIONS.contains(&class));
            return if is_pooler { Ok(None) } else { Err(translate_connecting(error)) };
        }
    };
    let row = connection.fetch_one("SELECT current_setting('locks.direct', true) = 'on'").await;
    let is_direct: Option<bool> = row.and_then(|row| row.try_get(0)).map_err(translate)?;
    Ok((is_direct == Some(true)).then_some(connection))
}

/// Rejects an address where the pool's notifications would not arrive.
pub(super) async fn check_listen(pool: &SqlxPool, server: PgConnectOptions) -> Result<()> {
    let unreachable = |error: Error| {
        Error::new(error.kind(), "failed to connect to the `listen` address").with_source(error)
    };
    let Some(mut listener) = connect_directly(server).await.map_err(unreachable)? else {
        return Err(Error::misconfigured(
            "the `listen` address is a pooler, which forwards no notifications; use the server's \
             own address",
        ));
    };

    // Advisory locks conflict only within one server and database.
    let lock = format!("SELECT n, pg_advisory_lock(n) FROM ({RANDOM_NUMBER}) r (n)");
    let number = listener.fetch_one(dynamic(&lock)).await.and_then(|row| row.try_get::<i64, _>(0));
    let lock = format!("SELECT pg_try_advisory_xact_lock({}) AS free", number.map_err(translate)?);
    let row = pool.checkout().await?.query_one(&lock).await?;
    drop(listener.close().await);

    match column(&row, "free")? {
        false => Ok(()),
        true => Err(Error::misconfigured(
            "the `listen` address is another server or database than the pool's, so no \
             notifications would arrive; use the same database on the primary",
        )),
    }
}
