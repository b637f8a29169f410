#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod batch;
mod combine;
mod factory;
mod lock;
#[cfg(test)]
mod model;
mod name;
mod pending;
mod provider;
mod queues;
mod record;
mod records;
mod register;
mod sweep;
mod sweeper;
mod time;
mod transition;
mod value_record;
mod values;

pub use factory::RegisterFactory;
pub use name::VALUE_SUFFIX;
pub use provider::{RegisterProvider, describe, describe_listing};
pub use records::{Listed, Records};
pub use register::{Batches, Change, Found, Limits, NewRecord, Register, Replacement, Write};
pub use sweep::{Scanned, Sweep};
pub use time::Time;
