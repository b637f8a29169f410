#![doc = include_str!("../README.md")]
//!
//! # Cost of each request
//!
//! | Request | Round trips | WAL written | Waits for the WAL flush |
//! |---|---|---|---|
//! | Acquire | 1 | 216 bytes | yes |
//! | Renew | 1 | 152 bytes | yes |
//! | Renew up to 64 locks in the background | 1 | slightly less per lock | once |
//! | Release | 1 | 144 bytes | no |
//! | Acquire or release up to 32 keys concurrently | 1 | slightly less per lock | once, unless all are releases |
//! | Failed attempt that does not wait | 1 | none | no |
//! | Join the queue | 1 | about 300 bytes | no |
//! | Read a fenced value | 1 | none | no |
//! | Write a fenced value | 1 | about 400 bytes plus its contents | yes |
//! | List a page of up to 1,000 keys | 2 | none | no |
//!
//! Every request is a single statement in its own transaction. On an application's
//! `deadpool-postgres` pool, a second statement in the same round trip checks for an open
//! transaction.
//!
//! Batches work with either driver and through a pooler. An operation that finds waiters, readers
//! or a locked row is skipped without delaying the others, and takes a second round trip. Once a
//! response has shown that the server has a synchronous standby, releases share no batch with a
//! grant, so that they do not wait for the standby.
//!
//! A key's row has 80 kB with 1,000 readers, before compression. Large rows are compressed with LZ4
//! if the server was built with it. The fallback, `pglz`, is about five times slower to write.
//!
//! While a long transaction keeps old row versions alive, requests skip them, with two exceptions:
//!
//! * When a page fills up, the next write reads all old versions to check that the key is unique.
//!   For a key with one holder this is about one write in 70, and more often for larger rows.
//! * If the newest version lands in free space ahead of older ones, requests read those too.
#![cfg_attr(docsrs, feature(doc_cfg))]

// `dev/xtask/src/check/order.rs` lists the order in which these modules may import each other.
mod checks;
mod config;
mod driver;
mod error;
mod factory;
mod fence;
mod net;
mod ops;
mod provider;
mod schema;
#[cfg(feature = "sqlx08")]
#[cfg_attr(docsrs, doc(cfg(feature = "sqlx08")))]
pub mod sqlx08;
#[cfg(feature = "sqlx09")]
#[cfg_attr(docsrs, doc(cfg(feature = "sqlx09")))]
pub mod sqlx09;

pub use config::PostgresConfig;
/// The crate of the pool that [`PostgresConfig::pool`] takes, in the matching version.
pub use deadpool_postgres;
pub use factory::{PostgresFactory, factory};
pub use fence::{fence, fence_reader};
pub use provider::PostgresProvider;
/// The TLS library whose configuration [`PostgresConfig::tls_config`] takes.
#[cfg(feature = "tls-no-provider")]
pub use rustls;
pub use schema::{fence_sql, schema_sql, upgrade_sql};
/// The driver whose configuration [`PostgresConfig::new`] takes, in the matching version.
pub use tokio_postgres;
