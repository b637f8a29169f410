//! Cases that check many guarantees at once, over a range of inputs.

pub mod every_grant;
pub mod extremes;
pub mod large_numbers;
pub mod schedules;
