//! Exclusive leases: exclusion, owners, expiry, fencing and undo (E, T1, T2, F1, U1).

pub mod duplicate_requests;
pub mod exclusion;
pub mod expiry;
pub mod fencing;
pub mod floor;
pub mod long_ttls;
pub mod owner;
pub mod undo;
