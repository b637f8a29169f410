//! The operations on one key, and the calls to the database that they share.

pub(crate) mod lock;
pub(crate) mod store;
pub(crate) mod values;
