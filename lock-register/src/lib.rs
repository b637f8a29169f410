#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod contract;
mod factory;
#[cfg(test)]
mod model;
mod ops;
mod provider;
mod record;
mod wait;

pub use contract::coalesce::Coalesce;
pub use contract::foreign::{ForeignHolder, ForeignLocks, HolderSummary};
pub use contract::http_clock::HttpClock;
pub use contract::limits::Limits;
pub use contract::name::{Names, VALUE_SUFFIX};
pub use contract::records::{Listed, Records};
pub use contract::register::{Batches, Change, Found, NewRecord, Register, Replacement, Write};
/// Kubernetes, DynamoDB and the object stores need this to repeat a failed HTTP request within its
/// timeout.
#[doc(hidden)]
pub use contract::repeats::Repeats;
pub use contract::sweep::{Scanned, Sweep};
/// Kubernetes, DynamoDB and the object stores need this to back off when the server throttles them.
#[doc(hidden)]
pub use contract::throttle::Throttle;
pub use contract::time::Time;
pub use contract::watch::{Changes, Watch};
pub use factory::RegisterFactory;
pub use provider::{RegisterProvider, describe};
