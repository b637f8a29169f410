#![doc = include_str!("../README.md")]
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
#[doc(no_inline)]
pub use deadpool_postgres;
pub use factory::{PostgresFactory, factory};
pub use fence::{fence, fence_reader};
pub use provider::PostgresProvider;
/// The TLS library whose configuration [`PostgresConfig::tls_config`] takes.
#[cfg(feature = "tls-no-provider")]
#[doc(no_inline)]
pub use rustls;
pub use schema::{fence_sql, schema_sql, upgrade_sql};
/// The driver whose configuration [`PostgresConfig::new`] takes, in the matching version.
#[doc(no_inline)]
pub use tokio_postgres;
