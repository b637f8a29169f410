//! `Job::serve` on the memory store, in virtual time.

mod attempts;
mod catching_up;
mod data_loss;
mod gauges;
mod giving_up;
mod late;
mod pauses;
mod records;
mod requests;
mod restarts;
mod retries;
mod schedules;
mod stopping;
mod withdrawals;
mod world;
mod year;
