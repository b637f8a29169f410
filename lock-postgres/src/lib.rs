#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

// In this order, each module imports only from earlier ones: error, schema, config, url, dial, tls,
// connect, lender, listener, store, lock, batch, values, provider, manage, examine, fence, factory.
mod batch;
mod config;
mod connect;
mod dial;
mod error;
mod examine;
mod factory;
mod fence;
mod identity;
mod lender;
mod listener;
mod lock;
mod manage;
mod provider;
mod schema;
mod store;
mod tls;
mod url;
mod values;

pub use config::PostgresConfig;
/// The crate of the pool that [`PostgresConfig::pool`] takes, in the matching version.
pub use deadpool_postgres;
pub use factory::{PostgresFactory, factory};
pub use fence::{fence, fence_reader};
pub use provider::PostgresProvider;
pub use schema::{schema_sql, upgrade_sql};
/// The driver whose configuration [`PostgresConfig::new`] takes, in the matching version.
pub use tokio_postgres;
