#![doc = include_str!("../README.md")]
//!
//! # Stored data
//!
//! | Key, after the prefix | Contents |
//! |---|---|
//! | `<key>/<hash of the owner token>` | A holder or waiter, on a lease of its own |
//! | `%store/base` | The base of fencing tokens, which is the only key that never expires |
//! | `%store/undone/<key>/<hash>` | The marker of an undone acquisition, for up to two minutes |
//! | `%store/value/<key>` | A fenced value |
//!
//! In `<key>`, `%` and `/` are percent-encoded, so that one lock never lies in the range of another.
//! A holder's value is a line of text, followed by its metadata:
//!
//! ```text
//! locks/invoice%2F42/9635af17259fb1cf10f1eb69319f5a04
//! leasehold/1 exclusive held owner=587b4daeeaf1e5bd ttl=30 term=2 base=1798278699759540 since=1798282311207
//! ```
//!
//! After a reconnection or a compaction, a waiting client reads the queue again and starts a new
//! watch.
//!
//! # Cost of each operation
//!
//! | Operation | Round trips | Raft log entries | Revisions |
//! |---|--:|--:|--:|
//! | Acquire a free lock | 2 | 2 | 1 |
//! | Release | 1, and 1 in the background | 2 | 1 |
//! | Acquire *n* free locks, up to 32 | 2 | *n* + 1 | 1 |
//! | Release *n* locks, up to 32 | 1, and 1 in the background | *n* + 1 | 1 |
//! | Renew one lock | 4 | 1 | 0 |
//! | Renew up to 64 locks | 4 | 3 | 0 |
//! | Move a lock to a new lease | 3, and 1 in the background | 3 | 1 |
//!
//! A member can report an old Raft term after catching up from a snapshot, so each renewal sends an
//! empty write through the Raft log before it reads the term. A renewal moves the lock to a new
//! lease after a leader change, if it asks for another TTL, or if the leader leaves its keep-alive
//! unanswered for a second while reads succeed, as happens during a defragmentation.
//!
//! The background requests revoke leases that are no longer needed. If the TTL is over a minute,
//! the client waits for them for up to 200 ms, so that a process that exits leaves no long lease
//! behind.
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

pub use config::EtcdConfig;
pub use factory::{EtcdFactory, factory};
pub use provider::EtcdProvider;
