//! The operations on locks and values, each a few etcd requests.

mod acquire;
mod batch;
mod lock;
mod manage;
mod pending;
mod release;
mod renew;
mod store;
mod values;

pub(crate) use lock::EtcdLock;
pub(crate) use store::{Store, wall_micros};
