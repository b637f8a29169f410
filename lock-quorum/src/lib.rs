#![doc = include_str!("../README.md")]

mod admin;
mod campaign;
mod coordinator;
mod locking;
#[cfg(test)]
mod model;
mod nodes;
mod quorum;

#[doc(hidden)]
pub use locking::coalesce::NodeBatch;
#[doc(hidden)]
pub use nodes::members::check_node_count;
pub use quorum::Quorum;
