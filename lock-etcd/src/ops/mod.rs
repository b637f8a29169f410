//! The operations on locks and values, each a few etcd requests.
//!
//! This store uses etcd's own leases rather than `lock-register`. etcd does not reveal its time,
//! which a compare-and-swap store needs in order to expire its records.
//!
//! * Each claim is a key under the lock's name, and the order of their creation is the queue.
//!   `etcdctl lock` uses the same layout, so the two exclude each other.
//! * A renewal counts only within one Raft term, as `renew.rs` explains.
//! * A fencing token is the revision plus a stored base, since revisions alone would restart in a
//!   rebuilt cluster.

mod acquire;
mod batch;
mod lock;
mod manage;
mod pending;
mod release;
mod renew;
mod seating;
mod store;
mod values;

pub(crate) use lock::EtcdLock;
pub(crate) use store::{Store, wall_micros};
