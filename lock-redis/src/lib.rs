#![doc = include_str!("../README.md")]
//!
//! # Stored data
//!
//! A lock is stored at `prefix + key`. Its *sibling* keys add the byte `0x1F` and a suffix, and
//! always hash to the same cluster slot.
//!
//! | Key | Type | Value | Lifetime |
//! |---|---|---|---|
//! | Lock, exclusive | string | The 22-character owner token, `0x1F`, the metadata | The lease (`PX`) |
//! | Lock, held by readers or permits | string | `0x1F`, then `s` or `p` | The longest lease |
//! | Sibling `fence` | string | The last fencing token, followed by a marker while there are waiters | `fencing_ttl` after the lease |
//! | Sibling `undone` | string | Empty: the tombstone of an undone acquisition | One minute |
//! | Sibling `queue` | sorted set | The waiters | While there are waiters |
//! | Sibling `ends` | sorted set | The expiry of each reader or permit | The longest lease |
//! | Sibling `records` | hash | The fencing token, seat, limit and metadata of each reader or permit | The longest lease |
//! | Sibling `value` | string | The fenced value: its fencing token and nonce in decimal, separated by a space, then `0x1F` and the contents | The TTL of its last write |
//! | `prefix`, `0x1F`, `settled` | string | Redlock: which server process still remembers its locks | Permanent |
//!
//! A holder that got its lock in a batch, by hand-over or by resuming may be unable to restore a
//! deleted `fence` key, and then loses the lock. If something else has written to a `value` key,
//! requests fail with `ErrorKind::Foreign` or `ErrorKind::Corrupt` and leave the data alone.
//!
//! Each provider subscribes to one pub/sub channel, whose name starts with the prefix. On Cluster,
//! it subscribes to one sharded channel per awaited key.
//!
//! # Batches
//!
//! Acquisitions and releases of exclusive locks that are ready at the same moment share a script
//! call, but a lone request never waits for others. An operation that needs more than the ordinary
//! case, such as releasing a key with waiters or acquiring one that another library holds, is sent
//! again by itself, which costs a second round trip. With an application's pool, a batch that
//! contains a release uses the provider's dedicated connection.
//!
//! Only renewals are batched with `replicas`, on Redlock, and outside Cluster if the server has not
//! reported a `run_id`, as with `server_checks=off`. Such a server could be a proxy that runs every
//! script on the shard of its first key.
#![cfg_attr(docsrs, feature(doc_cfg))]

// Imports between these modules run one way, which `cargo xtask check imports` enforces.
mod config;
mod connect_error;
mod error;
mod examine;
mod factory;
mod keys;
#[cfg(test)]
mod mistakes;
mod net;
mod ops;
mod provider;
mod redlock;
mod wait;

pub use config::{RedisConfig, RedisOptions};
/// Re-export of the `deadpool-redis` version that [`RedisProvider::with_pool`] expects.
#[cfg(feature = "deadpool")]
pub use deadpool_redis;
pub use factory::{RedisFactory, factory};
pub use provider::RedisProvider;
/// Re-export of the `redis` version that [`RedisProvider::with_client`] expects.
pub use redis;
pub use redlock::RedlockConfig;
