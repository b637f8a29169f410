//! The built-in driver: tokio-postgres in a deadpool pool.

use std::time::Duration;

use async_trait::async_trait;
use deadpool::managed::{Manager, Metrics, Object, Pool, PoolError, RecycleError, RecycleResult};
use deadpool_postgres::ClientWrapper;
use lock_core::connection::{Credentials, Login};
use lock_core::{Error, Result};

use crate::driver::{Argument, Connection, Driver, Row};
use crate::error::{translate, translate_connecting, translate_pool};
use crate::net::dial::Dialer;

impl Manager for Dialer {
    type Type = ClientWrapper;
    type Error = Error;

    async fn create(&self) -> Result<ClientWrapper> {
        let (client, mut messages) = self.open().await?;
        let task = tokio::spawn(async move { while messages.next().await.is_some() {} });
        Ok(ClientWrapper::new(client, task))
    }

    async fn recycle(&self, client: &mut ClientWrapper, _: &Metrics) -> RecycleResult<Error> {
        if client.is_closed() { Err(RecycleError::message("closed")) } else { Ok(()) }
    }
}

/// The provider's own pool, or the application's.
pub(crate) struct NativePool<M: Manager> {
    pool: Pool<M>,
    translate: fn(M::Error) -> Error,
    /// Gives the application's pool a grace period for rejected logins. A [`Dialer`] has its own.
    login: Option<Login>,
}

impl NativePool<Dialer> {
    pub(crate) fn own(dialer: Dialer, size: usize) -> Result<Self> {
        let pool = Pool::builder(dialer).max_size(size).build().map_err(|error| {
            Error::misconfigured("failed to create the connection pool").with_source(error)
        })?;
        Ok(Self { pool, translate: std::convert::identity, login: None })
    }
}

impl NativePool<deadpool_postgres::Manager> {
    pub(crate) fn shared(pool: deadpool_postgres::Pool) -> Self {
        let login = Login::new("the application's pool", Credentials::default());
        Self { pool, translate: translate_connecting, login: Some(login) }
    }
}

impl<M: Manager> NativePool<M> {
    fn observe<T>(&self, result: Result<T, PoolError<M::Error>>) -> Result<T> {
        let result = result.map_err(|error| translate_pool(error, self.translate));
        match &self.login {
            Some(login) => login.observe(result),
            None => result,
        }
    }
}

#[async_trait]
impl<M: Manager<Type = ClientWrapper> + 'static> Driver for NativePool<M> {
    async fn checkout(&self) -> Result<Box<dyn Connection>> {
        Ok(Box::new(Native::Pooled(self.observe(self.pool.get().await)?)))
    }

    async fn open_reserve(&self) -> Result<Box<dyn Connection>> {
        let opened = self.pool.manager().create().await.map_err(PoolError::Backend);
        Ok(Box::new(Native::<M>::Reserve(self.observe(opened)?)))
    }

    fn idle(&self) -> usize {
        self.pool.status().available
    }

    /// Recently used connections stay, so an overloaded server is not burdened with reconnects.
    fn evict_silent(&self, time: Duration) {
        drop(self.pool.retain(|_, metrics| metrics.last_used() < time));
    }
}

enum Native<M: Manager> {
    Pooled(Object<M>),
    Reserve(ClientWrapper),
}

impl<M: Manager<Type = ClientWrapper>> Native<M> {
    fn client(&self) -> &ClientWrapper {
        match self {
            Self::Pooled(client) => client,
            Self::Reserve(client) => client,
        }
    }
}

#[async_trait]
impl<M: Manager<Type = ClientWrapper>> Connection for Native<M> {
    async fn query(
        &mut self,
        sql: &str,
        arguments: &[Argument<'_>],
        prepare: bool,
    ) -> Result<Vec<Row>> {
        let client = self.client();
        let rows = if prepare {
            let (values, types): (Vec<_>, Vec<_>) = arguments.iter().cloned().unzip();
            let statement = client.prepare_typed_cached(sql, &types).await.map_err(translate)?;
            client.query(&statement, &values).await
        } else {
            client.query_typed(sql, arguments).await
        };
        Ok(rows.map_err(translate)?.into_iter().map(Row::Native).collect())
    }

    async fn execute(&mut self, sql: &str) -> Result<()> {
        self.client().batch_execute(sql).await.map_err(translate)
    }

    async fn ping(&mut self) -> bool {
        // Responses arrive in order, so this one follows any pending one.
        self.client().simple_query("").await.is_ok()
    }

    fn is_closed(&self) -> bool {
        self.client().is_closed()
    }

    fn close(self: Box<Self>) {
        if let Self::Pooled(client) = *self {
            drop(Object::take(client));
        }
    }
}
