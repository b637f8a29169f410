//! A small etcd client: gRPC over HTTP/2, logins, and failover between members.

mod client;
mod dial;
mod endpoint;
pub(crate) mod error;
mod grpc;
pub(crate) mod proto;
mod survey;
#[cfg(feature = "tls-no-provider")]
mod tls;
pub(crate) mod txn;

pub(crate) use client::{Client, Lease, Watcher};
pub(crate) use endpoint::Endpoint;
pub(crate) use error::Reason;
pub(crate) use grpc::Connection;
