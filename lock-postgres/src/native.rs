//! The built-in driver: tokio-postgres in a deadpool pool.

use std::time::Duration;

use async_trait::async_trait;
use deadpool::managed;
use deadpool_postgres::{ClientWrapper, Object, Pool};
use lock_core::Result;

use crate::driver::{Argument, Connection, Driver, Row};
use crate::error::{translate, translate_connecting, translate_pool};

#[async_trait]
impl Driver for Pool {
    async fn checkout(&self) -> Result<Box<dyn Connection>> {
        Ok(Box::new(Native::Pooled(self.get().await.map_err(translate_pool)?)))
    }

    async fn open_reserve(&self) -> Result<Box<dyn Connection>> {
        let opened = managed::Manager::create(self.manager()).await;
        Ok(Box::new(Native::Reserve(opened.map_err(translate_connecting)?)))
    }

    fn idle(&self) -> usize {
        self.status().available
    }

    /// Recently used connections stay, so an overloaded server is not burdened with reconnects.
    fn evict_silent(&self, time: Duration) {
        drop(self.retain(|_, metrics| metrics.last_used() < time));
    }
}

enum Native {
    Pooled(Object),
    Reserve(ClientWrapper),
}

impl Native {
    fn client(&self) -> &ClientWrapper {
        match self {
            Self::Pooled(client) => client,
            Self::Reserve(client) => client,
        }
    }
}

#[async_trait]
impl Connection for Native {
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
