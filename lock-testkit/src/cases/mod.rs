//! The conformance cases, with one file per group of guarantees.
//!
//! Each case is a public async function that takes a [`Subject`]. Its name starts with the codes of
//! what it covers: guarantees (`e1`, `g2`, …), listed in `docs/guarantees.md`, and bug patterns and
//! faults (`bl21`, `r14`, …), listed in `lock-testkit/CATALOGUE.md`.

pub mod batches;
mod check;
pub mod coalescing;
pub mod coalescing_client;
pub mod coalescing_used_keys;
pub mod connections;
pub mod copies;
pub mod data_loss;
pub mod each_key;
pub mod exclusion;
mod expect;
pub mod expiry;
pub mod fencing;
pub mod floor;
pub mod foreign;
pub mod granted;
pub mod guard;
pub mod handover;
pub mod hints;
pub mod hooks;
pub mod identity;
pub mod inspect;
pub mod keys;
pub mod leaks;
pub mod lifetimes;
mod list;
mod listing;
pub mod loss;
pub mod manage;
pub mod many;
pub mod names;
pub mod outages;
pub mod owner;
pub mod paging;
mod payloads;
pub mod permits;
pub mod queue;
pub mod queue_modes;
pub mod ranges;
pub mod release;
pub mod same_owner;
pub mod schedules;
pub mod semaphores;
pub mod shared;
pub mod turns;
pub mod undo;
mod until;
pub mod value_lifetime;
pub mod values;
pub mod waiting;

use std::future::Future;
use std::pin::Pin;

use expect::{
    enqueue, expect_held, expect_hint, expect_holder, expect_lost, expect_not_handed,
    expect_not_held, expect_not_raised, expect_refused, expect_same, expect_seat, expect_served,
    expect_undone, grant, grant_above, hand_over, listen, raise, release, renew, renew_for,
    renew_with, served, try_renew,
};
use until::{elapsed, succeed};

use crate::Subject;
use crate::case::Case;
use crate::concurrent::{each, poll_and_drop, together};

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
