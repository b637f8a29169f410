#![doc = include_str!("../README.md")]

mod batch;
mod campaign;
mod doubts;
mod inspect;
mod left;
mod lock;
mod manage;
mod members;
#[cfg(test)]
mod model;
mod node;
mod quorum;
mod uneven;
mod voters;

pub use quorum::Quorum;
