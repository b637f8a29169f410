//! Fenced values (V).

pub mod value_lifetime;
pub mod values;
