//! The conformance cases, with a folder for each group of guarantees.
//!
//! Each file in those folders is a *family* of cases, and `index.rs` lists them all.
//!
//! Each case is an async function that takes a [`Subject`](crate::Subject). Its name starts with the codes of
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

use self::admin::*;
use self::batching::*;
use self::faults::*;
use self::fenced_values::*;
use self::key_space::*;
use self::leases::*;
use self::modes::*;
use self::ordering::*;
use self::sweeps::*;
use self::through_client::*;

use crate::case::Case;

macro_rules! names {
    ($($family:ident { $($case:ident,)* })*) => {
        &[$($((stringify!($family), stringify!($case)),)*)*]
    };
}

macro_rules! list {
    ($($family:ident { $($case:ident,)* })*) => {
        vec![$($(Case::new(stringify!($case), |subject| Box::pin($family::$case(subject))),)*)*]
    };
}

/// The family and the name of every case.
pub(crate) const NAMES: &[(&str, &str)] = crate::__cases!([names]);

/// Returns every case of the suite.
pub fn all() -> Vec<Case> {
    crate::__cases!([list])
}

/// Finds a case by name. Tests use this because calling a case directly would compile it again.
pub fn named(name: &str) -> Case {
    let found = all().into_iter().find(|case| case.name == name);
    found.unwrap_or_else(|| panic!("there is no case `{name}`"))
}
