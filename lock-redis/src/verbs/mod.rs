//! The verbs of a lock, and their scripts.

mod answer;
mod batch;
mod bound_claim;
mod joint;
pub(crate) mod lock;
pub(crate) mod scripts;
pub(crate) mod store;
