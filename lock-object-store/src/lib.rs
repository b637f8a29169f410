#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg(any(feature = "azure", feature = "gcs", feature = "s3"))]

mod bucket;
mod clouds;
mod config;
mod deferred;
mod error;
mod examine;
mod probe;
mod provider;
mod register;
mod retention;
mod spacing;
mod stuck;
mod transport;
mod verdict;

pub use config::ObjectStoreConfig;
pub use provider::{ObjectStoreProvider, factory};
