//! The built-in driver: tokio-postgres in a deadpool pool.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use deadpool::managed::{
    Manager, Metrics, Object, Pool, PoolError, QueueMode, RecycleError, RecycleResult,
};
use deadpool_postgres::ClientWrapper;
use lock_core::backend::Effect;
use lock_core::connection::{Credentials, Login, Secrets};
use lock_core::{Error, ErrorKind, Result};
use tokio_postgres::SimpleQueryMessage;
use tokio_postgres::error::SqlState;

use crate::driver::{Argument, Connection, Driver, IS_IDLE, Row};
use crate::error::{translate, translate_connecting, translate_pool};
use crate::net::dial::Dialer;
use crate::net::tasks::Tasks;

/// Opens the connections of the provider's own pool.
pub(crate) struct OwnManager {
    dialer: Dialer,
    tasks: Tasks,
    /// Counts the times that a connection's user was found to have been retired.
    retirements: AtomicU64,
}

/// A connection of the provider's own pool.
pub(crate) struct OwnClient {
    client: ClientWrapper,
    secrets: Secrets,
    retirements: u64,
}

impl Manager for OwnManager {
    type Type = OwnClient;
    type Error = Error;

    async fn create(&self) -> Result<OwnClient> {
        let retirements = self.retirements.load(Ordering::Relaxed);
        let ((client, messages), secrets) = self.dialer.open_with_secrets().await?;
        let task = self.tasks.spawn(messages);
        Ok(OwnClient { client: ClientWrapper::new(client, task), secrets, retirements })
    }

    async fn recycle(&self, own: &mut OwnClient, _: &Metrics) -> RecycleResult<Error> {
        let is_current = own.retirements == self.retirements.load(Ordering::Relaxed);
        let is_usable = is_current && !own.client.is_closed();
        if is_usable { Ok(()) } else { Err(RecycleError::message("closed or outdated")) }
    }
}

/// What differs between the provider's own pool and the application's.
#[async_trait]
pub(crate) trait Kind: Manager + 'static {
    /// Whether the application uses the connections too, and so may have left a transaction open.
    const IS_SHARED: bool;

    fn client(connection: &Self::Type) -> &ClientWrapper;

    fn translate(error: Self::Error) -> Error;

    fn as_own(&self) -> Option<&OwnManager> {
        None
    }

    /// Turns a denial into a disconnection if the credentials have changed.
    async fn after_denial(&self, _connection: &Self::Type, error: Error) -> Error {
        error
    }
}

#[async_trait]
impl Kind for OwnManager {
    const IS_SHARED: bool = false;

    fn client(own: &OwnClient) -> &ClientWrapper {
        &own.client
    }

    fn translate(error: Error) -> Error {
        error
    }

    fn as_own(&self) -> Option<&OwnManager> {
        Some(self)
    }

    async fn after_denial(&self, own: &OwnClient, error: Error) -> Error {
        let error = self.dialer.login.after_denial(&own.secrets, error).await;
        if error.is_disconnected() {
            self.retirements.fetch_max(own.retirements + 1, Ordering::Relaxed);
        }
        error
    }
}

impl Kind for deadpool_postgres::Manager {
    const IS_SHARED: bool = true;

    fn client(client: &ClientWrapper) -> &ClientWrapper {
        client
    }

    fn translate(error: tokio_postgres::Error) -> Error {
        translate_connecting(error)
    }
}

/// The provider's own pool, or the application's.
pub(crate) struct NativePool<M: Manager>(Arc<Inner<M>>);

struct Inner<M: Manager> {
    pool: Pool<M>,
    /// Gives the application's pool a grace period for rejected logins. A [`Dialer`] has its own.
    login: Option<Login>,
}

impl NativePool<OwnManager> {
    pub(crate) fn own(dialer: Dialer, size: usize) -> Result<Self> {
        let manager =
            OwnManager { dialer, tasks: Tasks::default(), retirements: AtomicU64::new(0) };
        // A few busy sessions are measurably faster than many that take turns.
        let pool = Pool::builder(manager).max_size(size).queue_mode(QueueMode::Lifo);
        let pool = pool.build().map_err(|error| {
            Error::misconfigured("failed to create the connection pool").with_source(error)
        })?;
        Ok(Self(Arc::new(Inner { pool, login: None })))
    }
}

impl NativePool<deadpool_postgres::Manager> {
    pub(crate) fn shared(pool: deadpool_postgres::Pool) -> Self {
        let login = Login::new("the application's pool", Credentials::default());
        Self(Arc::new(Inner { pool, login: Some(login) }))
    }
}

impl<M: Kind> Inner<M> {
    fn observe<T>(&self, result: Result<T, PoolError<M::Error>>) -> Result<T> {
        let result = result.map_err(|error| translate_pool(error, M::translate));
        match &self.login {
            Some(login) => login.observe(result),
            None => result,
        }
    }

    async fn open_reserve(&self) -> Result<Held<M>> {
        let opened = self.pool.manager().create().await.map_err(PoolError::Backend);
        self.observe(opened).map(Held::Reserve)
    }
}

#[async_trait]
impl<M: Kind<Type: Sync>> Driver for NativePool<M> {
    async fn checkout(&self) -> Result<Box<dyn Connection>> {
        let held = Held::Pooled(self.0.observe(self.0.pool.get().await)?);
        Ok(Box::new(Native { held, pool: Arc::clone(&self.0) }))
    }

    async fn open_reserve(&self) -> Result<Box<dyn Connection>> {
        Ok(Box::new(Native { held: self.0.open_reserve().await?, pool: Arc::clone(&self.0) }))
    }

    fn idle(&self) -> usize {
        self.0.pool.status().available
    }

    fn size(&self) -> usize {
        self.0.pool.status().size
    }

    /// Recently used connections stay, so an overloaded server is not burdened with reconnects.
    fn evict_silent(&self, time: Duration) {
        drop(self.0.pool.retain(|_, metrics| metrics.last_used() < time));
    }

    fn close_one(&self) -> bool {
        self.0.pool.manager().as_own().is_some_and(|own| own.tasks.close_one())
    }

    fn is_encrypted(&self) -> Option<bool> {
        self.0.pool.manager().as_own().map(|own| own.dialer.is_encrypted())
    }
}

struct Native<M: Manager> {
    held: Held<M>,
    pool: Arc<Inner<M>>,
}

enum Held<M: Manager> {
    Pooled(Object<M>),
    Reserve(M::Type),
    Closed,
}

impl<M: Kind<Type: Sync>> Native<M> {
    fn connection(&self) -> Result<&M::Type> {
        match &self.held {
            Held::Pooled(connection) => Ok(connection),
            Held::Reserve(connection) => Ok(connection),
            Held::Closed => {
                let error = Error::new(ErrorKind::Unavailable, "the connection was closed");
                Err(error.with_effect(Effect::NotApplied).with_disconnected(true))
            }
        }
    }

    /// Returns whether the application has left a transaction open on this connection.
    async fn is_in_transaction(&self) -> Result<bool> {
        if !(M::IS_SHARED && matches!(self.held, Held::Pooled(_))) {
            return Ok(false);
        }
        let says_idle = |message: &SimpleQueryMessage| matches!(message, SimpleQueryMessage::Row(row) if matches!(row.try_get(0), Ok(Some("t"))));
        match M::client(self.connection()?).simple_query(IS_IDLE).await {
            Ok(messages) => Ok(!messages.iter().any(says_idle)),
            Err(error) if error.code() == Some(&SqlState::IN_FAILED_SQL_TRANSACTION) => Ok(true),
            Err(error) => Err(translate(error)),
        }
    }

    /// Closes the connection, which rolls its transaction back, and opens another. Waiting for the
    /// pool could take too long for a renewal.
    async fn replace(&mut self) -> Result<()> {
        tracing::warn!("closing a pooled connection on which a transaction was left open");
        self.discard();
        self.held = self.pool.open_reserve().await?;
        Ok(())
    }

    fn discard(&mut self) {
        if let Held::Pooled(connection) = std::mem::replace(&mut self.held, Held::Closed) {
            drop(Object::take(connection));
        }
    }

    async fn run(&self, sql: &str, arguments: &[Argument<'_>], prepare: bool) -> Result<Vec<Row>> {
        let connection = self.connection()?;
        let client = M::client(connection);
        let rows = match prepare {
            true => query_cached(client, sql, arguments).await,
            false => client.query_typed(sql, arguments).await,
        };

        match rows.map_err(translate) {
            Ok(rows) => Ok(rows.into_iter().map(Row::Native).collect()),
            Err(error) if error.is_denied() => {
                Err(self.pool.pool.manager().after_denial(connection, error).await)
            }
            Err(error) => Err(error),
        }
    }
}

/// Runs a prepared statement. The first call is sent unprepared, in the same round trip as the
/// request that prepares the statement for later calls.
async fn query_cached(
    client: &ClientWrapper,
    sql: &str,
    arguments: &[Argument<'_>],
) -> Result<Vec<tokio_postgres::Row>, tokio_postgres::Error> {
    let (values, types): (Vec<_>, Vec<_>) = arguments.iter().cloned().unzip();
    let mut statement = pin!(client.prepare_typed_cached(sql, &types));
    if let Poll::Ready(cached) = poll_fn(|cx| Poll::Ready(statement.as_mut().poll(cx))).await {
        return client.query(&cached?, &values).await;
    }

    // Only the call's result says whether it took effect. The next call can prepare again.
    let (_, rows) = tokio::join!(statement, client.query_typed(sql, arguments));
    rows
}

#[async_trait]
impl<M: Kind<Type: Sync>> Connection for Native<M> {
    async fn query(
        &mut self,
        sql: &str,
        arguments: &[Argument<'_>],
        prepare: bool,
    ) -> Result<Vec<Row>> {
        // The two requests are pipelined, so the check costs no round trip.
        let (is_open, rows) =
            tokio::join!(self.is_in_transaction(), self.run(sql, arguments, prepare));
        match (is_open, rows) {
            (Ok(true), _) => {
                self.replace().await?;
                self.run(sql, arguments, prepare).await
            }
            (Ok(false), rows) | (Err(_), rows @ Err(_)) => rows,
            (Err(error), Ok(_)) => {
                self.discard();
                Err(error.with_effect(Effect::Unknown).with_disconnected(true))
            }
        }
    }

    async fn execute(&mut self, sql: &str) -> Result<()> {
        if self.is_in_transaction().await? {
            self.replace().await?;
        }
        M::client(self.connection()?).batch_execute(sql).await.map_err(translate)
    }

    async fn ping(&mut self) -> bool {
        // Responses arrive in order, so these follow any pending one.
        let Ok(connection) = self.connection() else { return false };
        let (is_open, pong) =
            tokio::join!(self.is_in_transaction(), M::client(connection).simple_query(""));
        matches!((is_open, pong), (Ok(false), Ok(_)))
    }

    fn is_closed(&self) -> bool {
        self.connection().ok().is_none_or(|connection| M::client(connection).is_closed())
    }

    fn close(mut self: Box<Self>) {
        self.discard();
    }
}
