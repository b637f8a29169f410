//! Opening, lending and listening on connections.

pub(crate) mod connect;
pub(crate) mod dial;
pub(crate) mod lender;
pub(crate) mod listener;
pub(crate) mod native;
pub(crate) mod waiters;
