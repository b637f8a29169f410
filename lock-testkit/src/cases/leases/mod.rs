//! Exclusive leases: exclusion, owners, expiry, fencing and undo (E, T1, T2, F1, U1).

pub(crate) mod duplicate_requests;
pub(crate) mod exclusion;
pub(crate) mod expiry;
pub(crate) mod fencing;
pub(crate) mod floor;
pub(crate) mod long_ttls;
pub(crate) mod owner;
pub(crate) mod undo;
