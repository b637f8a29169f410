//! Opening, lending and listening on connections.
//!
//! An abandoned request keeps its connection open for up to five seconds. A session's first
//! requests are its slowest, so closing connections right away could keep a busy server from ever
//! getting past them.
//!
//! Each listening session holds an advisory lock on a random number, which its waiters record. If
//! that lock can be taken, the session is gone and its waiters are skipped. Process IDs would be
//! slower to look up, and are reused. If a machine vanishes, TCP notices within 15 seconds. Until
//! then, a writer that it queued blocks new readers.

pub(crate) mod connect;
mod connector;
pub(crate) mod dial;
pub(crate) mod lender;
pub(crate) mod listener;
pub(crate) mod native;
mod tasks;
pub(crate) mod waiters;
