#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod batch;
mod combine;
mod factory;
mod follower;
mod foreign;
mod http_clock;
mod lease;
mod limits;
mod lock;
#[cfg(test)]
mod model;
mod name;
mod pending;
mod provider;
mod queues;
mod quiet;
mod record;
mod records;
mod register;
mod sweep;
mod sweeper;
mod time;
mod traces;
mod transition;
mod value_record;
mod values;
mod wait_queue;
mod waiters;
mod waiting;
mod watch;

pub use factory::RegisterFactory;
pub use foreign::{ForeignHolder, ForeignLocks, HolderSummary};
pub use http_clock::HttpClock;
pub use limits::Limits;
pub use name::{Names, VALUE_SUFFIX};
pub use provider::{RegisterProvider, describe, describe_listing};
pub use records::{Listed, Records};
pub use register::{Batches, Change, Found, NewRecord, Register, Replacement, Write};
pub use sweep::{Scanned, Sweep};
pub use time::Time;
pub use watch::{Changes, Watch};
