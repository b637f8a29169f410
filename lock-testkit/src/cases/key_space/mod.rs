//! Keys are independent of each other, and of foreign data (K1, X1).

pub(crate) mod awkward_keys;
pub(crate) mod foreign;
pub(crate) mod keys;
pub(crate) mod one_owner_many_keys;
pub(crate) mod similar_keys;
