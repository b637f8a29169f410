//! Cases that check many guarantees at once, over a range of inputs.

pub(crate) mod every_grant;
pub(crate) mod extremes;
pub(crate) mod large_numbers;
pub(crate) mod schedules;
