#![doc = include_str!("../README.md")]

mod batch;
mod campaign;
mod coalesce;
mod coordinator;
mod inspect;
mod lock;
mod locks;
mod manage;
mod members;
#[cfg(test)]
mod model;
mod node;
mod orphans;
mod quorum;
mod renewal;
mod strays;

#[doc(hidden)]
pub use coalesce::NodeBatch;
pub use quorum::Quorum;
