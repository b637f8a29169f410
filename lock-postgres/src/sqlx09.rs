//! Locks over an application's sqlx 0.9 `PgPool`, and fencing in its transactions.
//!
//! The locks use the same schema as a provider from a `postgres://` URL, and the two exclude each
//! other. The pool decides on TLS and credentials. The [crate documentation](crate#sqlx) explains
//! how it is shared. This module re-exports
//! [`sqlx_postgres`](https://docs.rs/sqlx-postgres/0.9).
//!
//! # Examples
//!
//! ```no_run
//! use lock_core::LockClient;
//! use lock_postgres::sqlx09::{SqlxConfig, fence};
//! # mod sqlx { pub use {sqlx09_core::query::query, sqlx09_postgres::PgPool}; }
//!
//! # async fn example(pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
//! let locks = LockClient::new(SqlxConfig::new(pool.clone()).migrate(true).connect().await?);
//!
//! let guard = locks.lock("invoice/42").acquire().await?;
//! let mut tx = pool.begin().await?;
//! fence(&mut tx, &guard).await?;
//! sqlx::query("UPDATE invoices SET paid = true WHERE id = 42").execute(&mut *tx).await?;
//! tx.commit().await?;
//! guard.release().await?;
//! # Ok(())
//! # }
//! ```

#![allow(clippy::duplicate_mod, reason = "the files are compiled once for each version of sqlx")]

#[path = "sqlx/config.rs"]
mod config;
#[path = "sqlx/connection.rs"]
mod connection;
#[path = "sqlx/error.rs"]
mod error;
#[path = "sqlx/fence.rs"]
mod fence;
#[path = "sqlx/listener.rs"]
mod listener;
#[path = "sqlx/pool.rs"]
mod pool;

pub use config::SqlxConfig;
pub use fence::{fence, fence_reader, fence_resource};
use sqlx09_core as sqlx_core;
/// The crate behind `sqlx::postgres`, in the matching version.
#[doc(no_inline)]
pub use sqlx09_postgres as sqlx_postgres;

/// Passes a statement that was built at run time to sqlx, which accepts only literals by default.
///
/// Ours contain nothing but constants, numbers and a schema name that has been validated.
fn dynamic(sql: &str) -> sqlx_core::sql_str::AssertSqlSafe<&str> {
    sqlx_core::sql_str::AssertSqlSafe(sql)
}
