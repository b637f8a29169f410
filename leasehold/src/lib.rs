#![doc = include_str!("../README.md")]
//!
//! ## Common tasks
//!
//! Most programs need four types. [`connect`] returns a [`LockClient`], whose
//! [`lock`](LockClient::lock) method returns an [`Acquire`], a builder for one acquisition.
//! Acquiring gives you a [`LockGuard`], which owns the lock. A [`Lease`] is a cloneable handle that
//! tells your work whether the lock is still held. The [`Lock`] trait is only for backends.
//!
//! | To | Use |
//! |---|---|
//! | connect to a store | [`connect`] with a [URL](#url-syntax), or [`from_env`] |
//! | change the client's defaults | [`ClientBuilder`] |
//! | run work under a lock | [`Acquire::run`], or [`Acquire::run_blocking`] |
//! | hold a lock in a guard | [`Acquire::acquire`] |
//! | skip the work if the lock is held | [`Acquire::no_wait`] and [`Error::is_held_by_another`] |
//! | take a read lock | [`Acquire::shared`] |
//! | allow up to `n` holders | [`LockClient::semaphore`] |
//! | reject a stale holder's writes | [`Lease::fencing_token`] and the [`fencing`] module |
//! | notice that a lock is lost | [`Lease::lost`], or [`Lease::is_held`] |
//! | pass a lock to another process | [`LockGuard::pass_on`] and [`LockClient::redeem`] |
//! | elect a leader | [`recipes::Election`] |
//! | run a scheduled job on one replica | [`recipes::Job`] |
//! | handle idempotency keys | [`recipes::Once`] |
//! | lock several keys | [`recipes::LockSet`] |
//! | see who holds a key | [`LockClient::inspect`] |
//! | shut down cleanly | [`Acquire::cancelled_by`] and [`LockClient::drain`] |
//! | collect metrics and logs | the [`observe`] module |
//! | test without a server | [`memory::MemoryProvider`] |
//! | add a store | the [`backend`] module |
//!
//! The rest of this page is a reference on [features](#all-features), [fairness](#fairness),
//! [renewal](#renewal), [URL syntax](#url-syntax), [rejected logins](#rejected-logins),
//! [threads and tasks](#threads-and-tasks) and [tracing spans](#tracing-spans).
//!
// Without their feature, the recipes have no pages, so their links lead to the list of features.
#![cfg_attr(
    not(feature = "recipes"),
    doc = "[`recipes::Election`]: #all-features",
    doc = "[`recipes::Job`]: #all-features",
    doc = "[`recipes::Once`]: #all-features",
    doc = "[`recipes::LockSet`]: #all-features"
)]
#![doc = ""]
#![doc = include_str!("reference.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod stores;

use lock_core::registry::LocksConfig;
#[doc(inline)]
pub use lock_core::{
    Acquire, Backoff, CancellationToken, Capabilities, Capability, ClientBuilder, Error, ErrorKind,
    Fairness, FencedValue, FencingToken, Holder, Lease, Listing, Lock, LockClient, LockGuard,
    LockKey, LockProvider, Metadata, Occupancy, OwnerFingerprint, OwnerToken, ReleaseError, Result,
    RetryStrategy, Ticket, ValueSnapshot, ValueVersion, backend, clock, connection, fencing,
    forward, loss, observe, registry,
};
/// Locks in an Amazon DynamoDB table.
#[cfg(feature = "dynamodb")]
#[doc(inline)]
pub use lock_dynamodb as dynamodb;
/// Locks in an etcd cluster, which survive the failure of a member.
#[cfg(feature = "etcd")]
#[doc(inline)]
pub use lock_etcd as etcd;
/// Locks on Kubernetes Leases.
#[cfg(feature = "kubernetes")]
#[doc(inline)]
pub use lock_kubernetes as kubernetes;
/// Locks within one process, for tests that need no server.
#[doc(inline)]
pub use lock_memory as memory;
/// An observer that reports to the `metrics` crate, for Prometheus and other recorders.
#[cfg(feature = "metrics")]
#[doc(inline)]
pub use lock_metrics as metrics;
/// Locks in a MySQL or MariaDB table.
#[cfg(feature = "mysql")]
#[doc(inline)]
pub use lock_mysql as mysql;
/// Locks on Amazon S3, Azure Blob Storage or Google Cloud Storage.
#[cfg(any(feature = "azure", feature = "gcs", feature = "s3"))]
#[doc(inline)]
pub use lock_object_store as object_store;
/// Locks in a PostgreSQL table, and fencing for your transactions.
#[cfg(feature = "postgres")]
#[doc(inline)]
pub use lock_postgres as postgres;
#[cfg(feature = "sqlx08")]
#[doc(inline)]
pub use lock_postgres::sqlx08;
#[cfg(feature = "sqlx09")]
#[doc(inline)]
pub use lock_postgres::sqlx09;
/// Locks on a majority of independent stores, as in Redlock.
#[cfg(feature = "quorum")]
#[doc(inline)]
pub use lock_quorum as quorum;
/// Leader election, scheduled jobs, idempotency keys and sets of locks.
#[cfg(feature = "recipes")]
#[doc(inline)]
pub use lock_recipes as recipes;
/// Locks on Redis or Valkey, with a single server, Sentinel, Cluster or Redlock.
#[cfg(feature = "redis")]
#[doc(inline)]
pub use lock_redis as redis;
/// Locks on your own store, if it supports compare-and-swap.
#[cfg(feature = "register")]
#[doc(inline)]
pub use lock_register as register;
/// Locks in a SQLite file, for the processes of one host.
#[cfg(feature = "sqlite")]
#[doc(inline)]
pub use lock_sqlite as sqlite;
/// Conformance suites for your own backend, and mocks for unit tests.
#[cfg(feature = "testkit")]
#[doc(inline)]
pub use lock_testkit as testkit;

pub use crate::stores::registry;

/// Connects to the store at `url` and returns a client with the default settings.
///
/// The client is cheap to clone, so connect once and share it. Each call with `memory://` creates a
/// separate, empty store, whereas `memory://name` is shared by the whole process.
///
/// Use [`registry()`] to add a third-party store or to customize the client.
///
/// # Errors
///
/// Returns [`ErrorKind::Misconfigured`] if the URL is invalid or needs a Cargo feature that is not
/// enabled. The message names the missing feature. Also fails if the store is unreachable, unless
/// the URL has the option `connect=lazy`.
///
/// # Examples
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> leasehold::Result<()> {
/// let locks = leasehold::connect("memory://").await?;
/// let guard = locks.lock("invoice/42").acquire().await?;
/// assert!(locks.lock("invoice/42").try_acquire().await.is_err());
/// guard.release().await
/// # }
/// ```
pub async fn connect(url: &str) -> Result<LockClient> {
    registry().connect(url).await
}

/// Connects to the store configured in the environment.
///
/// Set `LOCK_<NAME>_URL`, with a name of your choice, as in `LOCK_APP_URL=redis://localhost`. If
/// several stores are configured, `LOCK_DEFAULT=app` selects one, and the others are not contacted.
/// [`LocksConfig::with_env`] lists the remaining variables. `LOCK_URL` and `REDIS_URL` are ignored.
///
/// # Errors
///
/// Fails like [`connect`], or with [`ErrorKind::Misconfigured`] if a variable is invalid or no
/// store is selected. There is no fallback to `memory://`, where replicas would not exclude each
/// other.
///
/// # Examples
///
/// ```no_run
/// # #[tokio::main]
/// # async fn main() -> leasehold::Result<()> {
/// let locks = leasehold::from_env().await?;
/// locks.lock("migrations").run(async |_| println!("migrating")).await
/// # }
/// ```
pub async fn from_env() -> Result<LockClient> {
    registry().connect_default(&LocksConfig::from_env()?).await
}
