#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod checkpoint;
mod clock;
mod connection;
mod error;
mod examine;
mod factory;
mod file;
mod host;
mod provider;
mod register;

pub use factory::factory;
pub use provider::SqliteProvider;
