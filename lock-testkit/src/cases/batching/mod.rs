//! Many operations in one request (T3, T4).

pub(crate) mod batch_renewal;
pub(crate) mod coalescing;
pub(crate) mod coalescing_client;
pub(crate) mod coalescing_used_keys;
