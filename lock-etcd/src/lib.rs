#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod config;
mod examine;
mod factory;
mod keys;
mod line;
mod net;
mod ops;
mod provider;
mod record;
mod waiters;
mod watched;

pub use config::EtcdConfig;
pub use factory::{EtcdFactory, factory};
pub use provider::EtcdProvider;
