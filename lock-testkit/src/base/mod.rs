//! The settings and small helpers that every suite uses.

pub(crate) mod concurrent;
pub(crate) mod failure;
pub(crate) mod pace;
pub(crate) mod pins;
pub(crate) mod renewals;
pub(crate) mod skip;
pub(crate) mod soak;
pub(crate) mod stalls;
pub(crate) mod tier;
