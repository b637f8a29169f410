#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

// In this order, each module imports only from earlier ones: memory, once, occurrence, job,
// leadership, election, set.
mod election;
mod job;
mod leadership;
mod memory;
mod occurrence;
mod once;
mod set;

pub use election::{Candidate, Election, Term};
pub use job::{Job, JobBuilder};
pub use leadership::{Leadership, observe};
pub use memory::REMEMBERED;
pub use occurrence::{Occurrence, Schedule};
pub use once::{Once, Run, Skipped};
pub use set::{LockSet, SetGuard, SetLease, SetLoss};
