//! `Job::serve` on the memory store, in virtual time.

mod attempts;
mod catching_up;
mod data_loss;
mod pauses;
mod records;
mod requests;
mod schedules;
mod world;
mod year;
