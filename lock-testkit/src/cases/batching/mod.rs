//! Many operations in one request (T3, T4).

pub mod batch_renewal;
pub mod coalescing;
pub mod coalescing_client;
pub mod coalescing_used_keys;
