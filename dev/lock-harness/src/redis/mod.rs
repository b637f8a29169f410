//! Redis or Valkey: single servers, Redis Cluster and Sentinel.

mod acl;
mod cluster;
mod sentinel;
mod server;

pub use acl::{ACL, CLUSTER_ACL, PASSWORD, REDLOCK_ACL};
pub use cluster::Cluster;
pub use sentinel::Sentinels;
pub use server::{Server, VERSION};
