//! Servers, ports, certificates and a fault proxy for this workspace's tests. Unix only.
//!
//! Add it as a dev-dependency, by path and without a version. Every server listens on loopback, has
//! a `url()`, and stops when it is dropped or the test process dies. Its log is printed if the test
//! fails. Nothing here needs an async runtime, and every function panics on failure.
//!
//! | variable | selects |
//! |---|---|
//! | `LOCK_TEST_REDIS_SERVER` | the Redis or Valkey server program |
//! | `LOCK_TEST_POSTGRES` | the directory with PostgreSQL's programs |
//! | `LOCK_TEST_MYSQL` | the directory with the programs of MySQL or MariaDB |
//! | `LOCK_TEST_ETCD` | the directory with `etcd` and `etcdctl` |
//! | `LOCK_TEST_KUBERNETES` | the directory with `kube-apiserver`, `kube-scheduler` and `kubectl` |
//! | `LOCK_TEST_DYNALITE` | the directory of the npm package `dynalite` |
//! | `LOCK_TEST_AZURITE` | the directory of the npm package `azurite` |
//! | `LOCK_TEST_MINIO` | the directory with `minio` |

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

pub mod azurite;
mod certificates;
mod directory;
pub mod dynamodb;
pub mod etcd;
pub mod http;
mod isolated;
pub mod kubernetes;
mod load;
pub mod minio;
pub mod mysql;
mod port;
pub mod postgres;
mod process;
mod program;
pub mod proxy;
mod records;
pub mod redis;
mod shared;
mod thread_limit;
mod wait;

pub use certificates::{Tls, ca, certificate, untidy_certificate};
pub use directory::directory;
pub use isolated::run_isolated;
pub use load::{allow_for_load, is_soak};
pub use port::{Port, loopback};
pub use process::{Process, Signal, signal};
pub use proxy::Proxy;
pub use records::record_name;
pub use shared::Shared;
pub use wait::wait_until;
