//! The conformance cases, with a folder for each group of guarantees.
//!
//! Each file in those folders is a *family* of cases, and `index.rs` lists them all.
//!
//! Each case is a public async function that takes a [`Subject`]. Its name starts with the codes of
//! what it covers: guarantees (`e1`, `g2`, …), listed in `docs/guarantees.md`, and bug patterns and
//! faults (`bl21`, `r14`, …), listed in `lock-testkit/CATALOGUE.md`.

mod admin;
mod batching;
mod faults;
mod fenced_values;
mod index;
mod key_space;
mod leases;
mod macros;
mod modes;
mod ordering;
mod support;
mod sweeps;
mod through_client;

use std::future::Future;
use std::pin::Pin;

pub use admin::*;
pub use batching::*;
pub use faults::*;
pub use fenced_values::*;
pub use key_space::*;
pub use leases::*;
pub use modes::*;
pub use ordering::*;
pub use sweeps::*;
pub use through_client::*;

// Released programs may use these names.
pub use awkward_keys as each_key;
pub use batch_renewal as batches;
pub use duplicate_requests as copies;
pub use every_grant as granted;
pub use extremes as ranges;
pub use large_numbers as many;
pub use list_and_revoke as manage;
pub use list_pages as paging;
pub use long_ttls as lifetimes;
pub use one_owner_many_keys as same_owner;
pub use similar_keys as names;
pub use store_id as identity;

use crate::case::Case;
use crate::subject::Subject;

/// The family and the name of every case.
pub(crate) const NAMES: &[(&str, &str)] = crate::__cases! { __names };

/// Returns every case of the suite.
pub fn all() -> Vec<Case> {
    crate::__cases! { __list }
}

/// Finds a case by name. Tests use this because calling a case directly would compile it again.
#[doc(hidden)]
pub fn named(name: &str) -> Case {
    let found = all().into_iter().find(|case| case.name == name);
    found.unwrap_or_else(|| panic!("there is no case `{name}`"))
}

#[doc(hidden)]
pub fn case(
    name: &'static str,
    body: for<'a> fn(&'a Subject) -> Pin<Box<dyn Future<Output = ()> + 'a>>,
) -> Case {
    Case { name, body }
}
