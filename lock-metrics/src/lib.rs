#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod catalogue;
mod holds;
mod observer;
mod recipes;
mod recorders;

pub use catalogue::{CATALOGUE, Kind, Metric};
pub use observer::MetricsObserver;
