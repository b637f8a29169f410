//! Runs statements on a sqlx connection, and never returns it to its pool in the middle of one.

use async_trait::async_trait;
use bytes::BytesMut;
use lock_core::Result;
use sqlx_core::Error as SqlxError;
use sqlx_core::connection::Connection as _;
use sqlx_core::encode::{Encode, IsNull};
use sqlx_core::error::BoxDynError;
use sqlx_core::executor::Executor as _;
use sqlx_core::row::Row as _;
use sqlx_postgres::types::Oid;
use sqlx_postgres::{PgArgumentBuffer, PgConnection, PgPool, PgRow, PgTypeInfo, Postgres};
use tokio::runtime::Handle;

use super::error::{is_statement_error, translate};
use super::{dynamic, sqlx_core, sqlx_postgres};
use crate::driver::{Argument, Connection, IS_IDLE, Row};

/// Starts the transaction that keeps a pooler from switching sessions while sqlx parses and runs an
/// unnamed statement. The timeout ends it if this process pauses before it commits.
const BEGIN: &str = "BEGIN; SET LOCAL idle_in_transaction_session_timeout = '5s'";

/// sqlx cannot send a statement with arguments and a commit in one request. A cursor takes the
/// arguments first, and runs only when it is fetched, so no key is locked during a round trip.
const DECLARE: &str = "DECLARE leasehold BINARY NO SCROLL CURSOR FOR ";
const FETCH_AND_COMMIT: &str = "FETCH ALL FROM leasehold; COMMIT";

type PoolConnection = sqlx_core::pool::PoolConnection<Postgres>;

/// A checked-out connection. Dropping it closes it unless it is known to be idle.
pub(super) struct SqlxConnection {
    /// `None` only while this is being dropped.
    inner: Option<PoolConnection>,
    /// Whether a response may be pending, or the connection is broken.
    is_busy: bool,
    in_transaction: bool,
    /// Whether it has run a request since it was checked out.
    is_reused: bool,
    /// The application's pool, even if this is a reserve connection.
    pool: PgPool,
    /// sqlx spawns a task when a connection is dropped, and panics if that is outside a runtime.
    runtime: Handle,
}

impl SqlxConnection {
    pub(super) fn new(inner: PoolConnection, pool: &PgPool) -> Self {
        let inner = Some(inner);
        let pool = pool.clone();
        let runtime = Handle::current();
        Self { inner, is_busy: false, in_transaction: false, is_reused: false, pool, runtime }
    }

    /// Fails if the connection is broken or inside a transaction.
    ///
    /// If the application cancels `begin`, sqlx can return a connection to the pool with its
    /// transaction open. A grant made there would never commit, although it was reported.
    pub(super) async fn check_idle(&mut self) -> Result<(), SqlxError> {
        if !self.start()?.fetch_one(IS_IDLE).await?.try_get::<bool, _>(0)? {
            return Err(SqlxError::Protocol("the pool left a transaction open".into()));
        }
        self.is_busy = false;
        Ok(())
    }

    fn start(&mut self) -> Result<&mut PgConnection, SqlxError> {
        self.is_busy = true;
        self.inner.as_deref_mut().ok_or(SqlxError::PoolClosed)
    }

    async fn finish<T>(&mut self, result: Result<T, SqlxError>) -> Result<T> {
        match &result {
            Ok(_) => {
                self.is_busy = false;
                self.in_transaction = false;
            }
            // If this fails, the connection stays busy and is never reused.
            Err(error) if is_statement_error(error) => _ = self.synchronize().await,
            Err(_) => {}
        }
        result.map_err(translate)
    }

    /// Reads all pending responses, and rolls back an unfinished transaction.
    async fn synchronize(&mut self) -> Result<(), SqlxError> {
        // A pending statement's error surfaces here.
        while let Err(error) = self.start()?.ping().await {
            if !is_statement_error(&error) {
                return Err(error);
            }
        }
        if self.in_transaction {
            self.start()?.execute("ROLLBACK").await?;
        }
        self.is_busy = false;
        self.in_transaction = false;
        Ok(())
    }

    async fn fetch(
        &mut self,
        sql: &str,
        arguments: &[Argument<'_>],
        prepare: bool,
    ) -> Result<Vec<PgRow>, SqlxError> {
        let has_cursor = !prepare && !arguments.is_empty() && sql.starts_with("SELECT");
        let declaration = has_cursor.then(|| format!("{DECLARE}{sql}"));
        let sql = declaration.as_deref().unwrap_or(sql);
        let mut query = sqlx_core::query::query::<Postgres>(dynamic(sql)).persistent(prepare);
        for argument in arguments {
            query = query.bind(Binary(argument));
        }

        if prepare {
            return self.start()?.fetch_all(query).await;
        }

        // Inside a transaction, an unnamed statement works behind any pooler.
        self.in_transaction = true;
        let connection = self.start()?;
        connection.execute(BEGIN).await?;
        let rows = connection.fetch_all(query).await?;
        if has_cursor {
            return connection.fetch_all(FETCH_AND_COMMIT).await;
        }
        connection.execute("COMMIT").await?;
        Ok(rows)
    }
}

#[async_trait]
impl Connection for SqlxConnection {
    async fn query(
        &mut self,
        sql: &str,
        arguments: &[Argument<'_>],
        prepare: bool,
    ) -> Result<Vec<Row>> {
        self.is_reused = true;
        let rows = self.fetch(sql, arguments, prepare).await;
        Ok(self.finish(rows).await?.into_iter().map(Row::from).collect())
    }

    async fn execute(&mut self, sql: &str) -> Result<()> {
        let result = self.start().map_err(translate)?.execute(dynamic(sql)).await;
        self.finish(result).await.map(drop)
    }

    async fn ping(&mut self) -> bool {
        self.synchronize().await.is_ok()
    }

    fn is_closed(&self) -> bool {
        self.is_busy || self.pool.is_closed()
    }

    /// sqlx reads from a connection only during a request.
    fn may_be_closed(&self) -> bool {
        self.is_reused
    }

    fn close(mut self: Box<Self>) {
        self.is_busy = true;
    }
}

impl Drop for SqlxConnection {
    fn drop(&mut self) {
        let _runtime = self.runtime.enter();
        match self.inner.take() {
            // This frees the pool's slot immediately, whereas `close` waits for the socket.
            Some(inner) if self.is_busy => drop(inner.detach()),
            Some(inner) => drop(self.runtime.spawn(give_back(inner, self.pool.clone()))),
            None => {}
        }
    }
}

/// Returns a connection to its pool as dropping it would, unless the application closes `pool`.
///
/// sqlx 0.8 pings a returned connection, and then keeps it even if the pool was closed meanwhile.
/// The application cannot wait for the provider's requests in the background to avoid that.
fn give_back(mut connection: PoolConnection, pool: PgPool) -> impl Future<Output = ()> {
    let returned = connection.return_to_pool();
    async move {
        returned.await;
        if pool.is_closed() {
            pool.close().await;
        }
    }
}

/// An argument in PostgreSQL's binary format.
struct Binary<'a>(&'a Argument<'a>);

impl sqlx_core::types::Type<Postgres> for Binary<'_> {
    /// Unused, because [`Encode::produces`] takes precedence.
    fn type_info() -> PgTypeInfo {
        PgTypeInfo::with_name("unknown")
    }
}

impl Encode<'_, Postgres> for Binary<'_> {
    fn encode_by_ref(&self, buffer: &mut PgArgumentBuffer) -> Result<IsNull, BoxDynError> {
        let (value, kind) = self.0;
        let mut bytes = BytesMut::new();
        let is_null = value.to_sql_checked(kind, &mut bytes)?;
        buffer.extend_from_slice(&bytes);
        Ok(match is_null {
            tokio_postgres::types::IsNull::Yes => IsNull::Yes,
            tokio_postgres::types::IsNull::No => IsNull::No,
        })
    }

    fn produces(&self) -> Option<PgTypeInfo> {
        Some(PgTypeInfo::with_oid(Oid(self.0.1.oid())))
    }
}
