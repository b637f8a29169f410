#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

// Imports between these modules run one way, which `cargo xtask check imports` enforces.
mod config;
mod connect_error;
mod error;
mod examine;
mod factory;
mod keys;
mod net;
mod ops;
#[cfg(test)]
mod planted_bugs;
mod provider;
mod redlock;
mod wait;

pub use config::{RedisConfig, RedisOptions};
/// Re-export of the `deadpool-redis` version that [`RedisProvider::with_pool`] expects.
#[cfg(feature = "deadpool")]
#[doc(no_inline)]
pub use deadpool_redis;
pub use factory::{RedisFactory, factory};
pub use provider::RedisProvider;
/// Re-export of the `redis` version that [`RedisProvider::with_client`] expects.
#[doc(no_inline)]
pub use redis;
pub use redlock::RedlockConfig;
