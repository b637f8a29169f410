#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod error;
mod factory;
mod file;
mod host;
mod provider;
mod register;
mod sweep;

pub use factory::{SqliteFactory, factory};
pub use provider::SqliteProvider;
