#![doc = include_str!("../README.md")]
// docs.rs builds on nightly with this flag, which labels each item with the feature it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]
#![allow(
    clippy::panic,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test library fails by panicking"
)]

mod base;
mod case;
#[doc(hidden)]
pub mod cases;
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod factory;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
#[cfg(feature = "mocks")]
mod mock;
#[doc(hidden)]
pub mod register;
mod relay;
mod running;
mod schedules;
#[cfg(feature = "proptest")]
pub mod search;
mod subject;
mod tracking;

pub use base::pace::Pace;
#[doc(hidden)]
pub use base::skip::{Skip, SkipKind};
#[doc(hidden)]
pub use case::Case;
pub use client::ClientSubject;
pub use factory::{FactorySubject, Rotation};
#[cfg(feature = "mocks")]
pub use mock::{MockLock, MockLockProvider, with_mock};
pub use relay::Relay;
#[doc(hidden)]
pub use running::{CaseReport, Outcome, check, check_in_detail, run};
pub use subject::{Foreign, Subject};
pub use tracking::history::History;
