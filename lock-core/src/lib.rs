#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[doc(hidden)]
pub mod __client;
#[doc(hidden)]
pub mod __private;
#[cfg(feature = "__tls")]
#[doc(hidden)]
pub mod __tls;
#[doc(hidden)]
pub mod __transport;
mod acquiring;
pub mod backend;
mod client;
pub mod clock;
pub mod connection;
mod engine;
mod error;
mod fairness;
pub mod fencing;
mod holding;
mod jitter;
mod limiter;
pub mod loss;
mod mutex;
pub mod observe;
pub mod registry;
mod retry;
mod text;
mod value;

pub use backend::capability::{Capabilities, Capability};
pub use backend::inspect::{Holder, Occupancy};
pub use backend::{Lock, LockProvider};
pub use client::{Acquire, ClientBuilder, Lease, Listing, LockClient, LockGuard, ReleaseError};
pub use error::{Error, ErrorKind, Result};
pub use fairness::Fairness;
pub use retry::{Backoff, RetryStrategy};
/// Cancels an acquisition, and reports a loss; from `tokio-util` 0.7.
pub use tokio_util::sync::CancellationToken;
pub use value::{
    FencedValue, FencingToken, LockKey, Metadata, OwnerFingerprint, OwnerToken, Ticket,
    ValueSnapshot, ValueVersion,
};
