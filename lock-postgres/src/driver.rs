//! What the lock logic needs from a database driver.
//!
//! Every driver exchanges values in PostgreSQL's binary format, so all of them use the conversions
//! of `tokio_postgres::types`.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use lock_core::{Error, ErrorKind, Result};
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

use crate::error::server_error;

/// A statement argument. With explicit types, a statement can run without being prepared first.
pub(crate) type Argument<'a> = (&'a (dyn ToSql + Sync), Type);

/// An argument that hides its contents from the driver, which logs arguments at `debug`.
#[derive(Clone, Copy)]
pub(crate) struct Redacted<T>(pub(crate) T);

impl<T> fmt::Debug for Redacted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

impl<T: ToSql> ToSql for Redacted<T> {
    fn to_sql(&self, kind: &Type, out: &mut BytesMut) -> Result<IsNull, DriverError> {
        self.0.to_sql(kind, out)
    }

    fn accepts(kind: &Type) -> bool {
        T::accepts(kind)
    }

    to_sql_checked!();
}

/// Returns whether no transaction was open. It must be sent as a simple query, because the extended
/// protocol restarts the statement's timestamp with each message.
pub(crate) const IS_IDLE: &str = "SELECT pg_catalog.now() = pg_catalog.statement_timestamp()";

/// A connection pool.
#[async_trait]
pub(crate) trait Driver: Send + Sync {
    /// Checks out a connection, which returns to the pool when dropped.
    async fn checkout(&self) -> Result<Box<dyn Connection>>;

    /// Opens a connection that is set up like the pool's, but does not count towards its limit.
    async fn open_reserve(&self) -> Result<Box<dyn Connection>>;

    /// Returns the number of idle connections.
    fn idle(&self) -> usize;

    /// Returns the number of open connections, idle or not.
    fn size(&self) -> usize;

    /// Gets rid of idle connections that may have gone silent within the last `time`.
    fn evict_silent(&self, time: Duration);

    /// Closes a connection that the provider has opened, even if it is in use, and returns whether
    /// there was one.
    fn close_one(&self) -> bool {
        false
    }

    /// Returns a future that completes when the application closes the pool, if the pool says so.
    fn close_event(&self) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        None
    }

    /// Returns whether the latest connection is encrypted, unless the application opened it.
    fn is_encrypted(&self) -> Option<bool> {
        None
    }
}

/// A connection. An error [is disconnected](Error::is_disconnected) unless it can be reused.
#[async_trait]
pub(crate) trait Connection: Send {
    /// Runs a statement in its own transaction. `prepare` allows a cached prepared statement, which
    /// requires that no pooler is in between.
    async fn query(
        &mut self,
        sql: &str,
        arguments: &[Argument<'_>],
        prepare: bool,
    ) -> Result<Vec<Row>>;

    /// Runs several statements in one transaction.
    async fn execute(&mut self, sql: &str) -> Result<()>;

    /// Waits for a cancelled statement to finish, and returns whether the connection still works.
    async fn ping(&mut self) -> bool;

    /// Returns whether the connection is known to be unusable.
    fn is_closed(&self) -> bool;

    /// Returns whether the server may have closed the connection without the driver noticing.
    fn may_be_closed(&self) -> bool {
        false
    }

    /// Closes the connection instead of returning it to its pool.
    fn close(self: Box<Self>);
}

impl dyn Connection {
    /// Runs a query that returns one row, without preparing it.
    pub(crate) async fn query_one(&mut self, sql: &str) -> Result<Row> {
        let prepare = false;
        only_row(self.query(sql, &[], prepare).await?)
    }
}

/// A result row.
pub(crate) enum Row {
    Native(tokio_postgres::Row),
    #[cfg(feature = "sqlx08")]
    Sqlx08(sqlx08_postgres::PgRow),
    #[cfg(feature = "sqlx09")]
    Sqlx09(sqlx09_postgres::PgRow),
}

type DriverError = Box<dyn std::error::Error + Send + Sync>;

pub(crate) fn column<'a, T: FromSql<'a>>(row: &'a Row, name: &str) -> Result<T> {
    let value: Result<T, DriverError> = match row {
        Row::Native(row) => row.try_get(name).map_err(Into::into),
        #[cfg(feature = "sqlx08")]
        Row::Sqlx08(row) => sqlx08::decode(row, name),
        #[cfg(feature = "sqlx09")]
        Row::Sqlx09(row) => sqlx09::decode(row, name),
    };
    value.map_err(|error| {
        let message = format!("failed to read the column `{name}` of the server's response");
        Error::new(ErrorKind::Unavailable, message).with_source(error)
    })
}

/// Defines a module that reads the rows and errors of one version of sqlx.
macro_rules! sqlx_version {
    ($feature:literal, $module:ident, $variant:ident, $core:ident, $postgres:ident) => {
        #[cfg(feature = $feature)]
        mod $module {
            use $core::{row::Row as _, value::ValueRef as _};
            use $postgres::{PgDatabaseError, PgRow};

            use super::{DriverError, Error, FromSql, Row, Type};

            impl From<PgRow> for Row {
                fn from(row: PgRow) -> Self {
                    Self::$variant(row)
                }
            }

            pub(super) fn decode<'a, T: FromSql<'a>>(
                row: &'a PgRow,
                name: &str,
            ) -> Result<T, DriverError> {
                let value = row.try_get_raw(name)?;
                let kind = value.type_info().oid().and_then(|oid| Type::from_oid(oid.0));
                let kind = kind.filter(T::accepts).ok_or("unexpected type")?;
                T::from_sql_nullable(&kind, value.as_bytes().ok())
            }

            pub(super) fn report(error: &Error) -> Option<(&str, &str)> {
                let cause: &$core::Error = std::error::Error::source(error)?.downcast_ref()?;
                let cause: &PgDatabaseError = cause.as_database_error()?.try_downcast_ref()?;
                Some((cause.code(), cause.message()))
            }
        }
    };
}

sqlx_version!("sqlx08", sqlx08, Sqlx08, sqlx08_core, sqlx08_postgres);
sqlx_version!("sqlx09", sqlx09, Sqlx09, sqlx09_core, sqlx09_postgres);

pub(crate) fn only_row(rows: Vec<Row>) -> Result<Row> {
    let missing = || Error::new(ErrorKind::Corrupt, "the server's response has no row");
    rows.into_iter().next().ok_or_else(missing)
}

/// Returns the SQLSTATE and message behind a translated error, if it came from the server.
pub(crate) fn report(error: &Error) -> Option<(&str, &str)> {
    #[cfg(feature = "sqlx08")]
    if let Some(report) = sqlx08::report(error) {
        return Some(report);
    }
    #[cfg(feature = "sqlx09")]
    if let Some(report) = sqlx09::report(error) {
        return Some(report);
    }
    server_error(error).map(|cause| (cause.code().code(), cause.message()))
}

/// Returns whether the server rejected a request because it arrived after its deadline.
pub(crate) fn is_late(error: &Error) -> bool {
    matches!(report(error), Some(("LK001", _)))
}

/// Returns whether a statement was rolled back because it reached its `lock_timeout`.
pub(crate) fn is_lock_timeout(error: &Error) -> bool {
    matches!(report(error), Some(("55P03", _)))
}
