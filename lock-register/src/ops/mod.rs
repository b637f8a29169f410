//! The requests that read and write records.
//!
//! Operations on a key are serialized within a process. Renewals and releases have separate queues,
//! so that they never wait behind acquisitions.
//!
//! Leases expire by the store's clock, which is read together with the record. An *era* is the
//! period between two restarts of that clock, such as one boot of a host. SQLite uses the wall
//! clock to bridge two eras. Where that is not possible, each lease gets its full TTL again, so the
//! uncertainty can block a key but never grant it twice. MySQL uses `UTC_TIMESTAMP`, because local
//! time repeats an hour each year.
//!
//! SQLite has no batches, because it has no round trips to save.

pub(crate) mod batch;
pub(crate) mod coalesce;
pub(crate) mod combine;
pub(crate) mod last_write;
pub(crate) mod lock;
pub(crate) mod pending;
pub(crate) mod plan;
pub(crate) mod queues;
pub(crate) mod quiet;
pub(crate) mod sweeper;
pub(crate) mod traces;
pub(crate) mod values;
