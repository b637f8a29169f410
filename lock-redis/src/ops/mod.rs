//! Lock operations and the Lua scripts that implement them.
//!
//! * A key's last fencing token is kept for an hour after the lease, which covers a clock that is
//!   set back by less than that. Quorum nodes keep it for a day. A flag stored with it says whether
//!   the key has waiters, which saves reading the queue. All modes share that queue.
//! * A lock's value starts with the owner token and the byte `0x1F`, which distinguishes it from
//!   other libraries' values. A string without an expiry counts as held, because redis-py creates
//!   such locks by default.
//!
//! Fencing tokens are timestamps: the server's time in microseconds, or the last token plus one if
//! that is larger. A plain counter would restart after data loss.
//!
//! Readers and permits put a placeholder at the lock's key, so that other libraries exclude them
//! too. Their leases are in a sorted set, which exclusive locks never read. `keys.rs` explains the
//! layout, and `net/mod.rs` the connections.

pub(crate) mod batch;
mod bound_claim;
#[cfg(test)]
pub(crate) mod injection;
mod joint;
pub(crate) mod lock;
mod recall;
mod reply;
pub(crate) mod scripts;
pub(crate) mod sighting;
pub(crate) mod split;
pub(crate) mod store;
mod values;
