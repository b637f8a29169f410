#![doc = include_str!("../README.md")]
//!
//! # Housekeeping
//!
//! Every operation checks that the path still leads to the open database. The side files get the
//! same check at most once per millisecond. To find idle rows, each process checks a few randomly
//! chosen ones when it opens the file, and more in the background as it creates new ones.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod clock;
mod connection;
mod error;
mod examine;
mod factory;
mod file;
mod host;
mod provider;
mod register;

pub use factory::{SqliteFactory, factory};
pub use provider::SqliteProvider;
