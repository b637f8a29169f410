//! The most common uses of a lock. Each module stands alone, so you can copy it with its tests.
//!
//! * [`per_user`]: one request at a time for each user in axum, including a streamed body.
//! * [`cache`]: filling a cache once across processes, even if the first attempt fails.
//! * [`migrations`]: running migrations at startup, when several replicas start together.
//! * [`worker`]: passing a lock to a worker, with duplicate deliveries and expired tickets.
//! * [`partitions`]: spreading partitions evenly over workers as they join and die.
//! * [`changing_limit`]: a semaphore whose limit changes at run time.

pub mod cache;
pub mod changing_limit;
pub mod migrations;
pub mod partitions;
pub mod per_user;
pub mod worker;
