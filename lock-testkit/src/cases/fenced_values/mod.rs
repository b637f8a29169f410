//! Fenced values (V).

pub(crate) mod value_lifetime;
pub(crate) mod values;
