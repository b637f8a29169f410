//! Locks over an application's sqlx 0.8 `PgPool`, and fencing in its transactions.
//!
//! The locks use the same schema as a provider from a `postgres://` URL, and the two exclude each
//! other. The pool decides on TLS and credentials. The [crate documentation](crate#sqlx) explains
//! how it is shared. This module re-exports
//! [`sqlx_postgres`](https://docs.rs/sqlx-postgres/0.8).
//!
//! # Examples
//!
//! ```no_run
//! use lock_core::LockClient;
//! use lock_postgres::sqlx08::{SqlxConfig, fence};
//! # mod sqlx { pub use {sqlx08_core::query::query, sqlx08_postgres::PgPool}; }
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
use sqlx08_core as sqlx_core;
/// The crate behind `sqlx::postgres`, in the matching version.
#[doc(no_inline)]
pub use sqlx08_postgres as sqlx_postgres;

/// Passes a statement that was built at run time to sqlx, which accepts any string.
fn dynamic(sql: &str) -> &str {
    sql
}
