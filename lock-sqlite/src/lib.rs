#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

// In this order, each module imports only from earlier ones: error, host, file, sweep, register,
// provider, factory.
mod error;
mod factory;
mod file;
mod host;
mod provider;
mod register;
mod sweep;

pub use factory::{SqliteFactory, factory};
pub use provider::SqliteProvider;
