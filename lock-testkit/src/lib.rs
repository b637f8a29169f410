#![doc = include_str!("../README.md")]
// docs.rs builds on nightly with this flag, which labels each item with the feature it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]
#![allow(
    clippy::panic,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test library fails by panicking"
)]

mod case;
#[doc(hidden)]
pub mod cases;
#[doc(hidden)]
pub mod client;
mod concurrent;
#[doc(hidden)]
pub mod factory;
mod failure;
mod handle;
mod history;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
#[cfg(feature = "mocks")]
mod mock;
mod model;
mod pace;
mod pins;
#[doc(hidden)]
pub mod register;
mod relay;
mod resend;
mod running;
mod safety;
mod schedules;
#[cfg(feature = "proptest")]
pub mod search;
mod skip;
mod slot;
mod soak;
mod steps;
mod subject;
mod tier;

#[doc(hidden)]
pub use case::Case;
pub use client::ClientSubject;
pub use factory::{FactorySubject, Rotation};
pub use history::History;
#[cfg(feature = "mocks")]
pub use mock::{MockLock, MockLockProvider, with_mock};
pub use pace::Pace;
pub use relay::Relay;
#[doc(hidden)]
pub use running::{CaseReport, Outcome, check, check_in_detail, run};
#[doc(hidden)]
pub use skip::{Skip, SkipKind};
pub use subject::{Foreign, Subject};

/// The guide for backend authors is `docs/writing-a-backend.md` in the repository. The
/// [crate's documentation](crate) covers reruns, pinned skips and the report format.
pub mod guide {}
