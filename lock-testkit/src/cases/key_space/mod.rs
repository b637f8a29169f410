//! Keys are independent of each other, and of foreign data (K1, X1).

pub mod awkward_keys;
pub mod foreign;
pub mod keys;
pub mod one_owner_many_keys;
pub mod similar_keys;
