//! `Job::serve` on the memory store, in virtual time.

mod attempts;
mod catching_up;
mod records;
mod world;
#[cfg(feature = "cron")]
mod year;
