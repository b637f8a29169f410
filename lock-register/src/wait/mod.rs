//! The waiters of a key, and how they learn of changes to its record.

pub(crate) mod follower;
pub(crate) mod waiters;
pub(crate) mod waiting;
