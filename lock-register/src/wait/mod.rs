//! The waiters of a key, and how they learn of changes to its record.
//!
//! One task per process and key follows the record, because the client's own retries can be two
//! seconds apart and would miss the confirmation window. It signals only the waiters that an
//! attempt would help, so a renewal wakes nobody. It never grants anything, so a stale view cannot
//! break mutual exclusion.

pub(crate) mod follower;
mod pace;
pub(crate) mod waiters;
pub(crate) mod waiting;
