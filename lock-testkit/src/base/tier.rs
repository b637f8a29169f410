//! How much work the suites do in this workspace's own test runs.
//!
//! `cargo xtask test` selects a tier with `LOCK_TESTKIT_TIER`, which needs the `internals` feature
//! and is not public API.

use std::ffi::OsString;

/// The families of cases that test what the locks of one provider share, such as its batches,
/// subscriptions and connections.
pub(crate) const NEED_ONE_PROVIDER: [&str; 6] =
    ["batch_renewal", "coalescing", "connections", "hints", "leaks", "one_owner_many_keys"];

/// A level of effort.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// Loops in real time run for as long as they may, and nearly every case runs on one provider
    /// and then on two. This is what third parties and the nightly tier get.
    Full,
    /// Loops have fixed counts, so that a busy machine tests as much as a quiet one.
    Quick,
    /// Like `Quick`, but in real time most cases run only on two providers.
    Ci,
}

impl Tier {
    /// The maximum number of rounds of a case in real time, except in the full tier.
    pub(crate) const ROUNDS: usize = 200;
    /// The number of random schedules in real time, except in the full tier.
    pub(crate) const REAL_SCHEDULES: u64 = 50;
    /// The same in virtual time.
    pub(crate) const VIRTUAL_SCHEDULES: u64 = 300;

    pub(crate) fn current() -> Self {
        match variable("LOCK_TESTKIT_TIER") {
            None => Self::Full,
            Some(name) if name == "quick" => Self::Quick,
            Some(name) if name == "ci" => Self::Ci,
            Some(name) => panic!("LOCK_TESTKIT_TIER must be `quick` or `ci`, not {name:?}"),
        }
    }

    /// Returns whether a case of this family runs on a single provider in real time, before it runs
    /// on two.
    pub(crate) fn runs_alone(self, family: &str) -> bool {
        self != Self::Ci || NEED_ONE_PROVIDER.iter().any(|name| family.starts_with(name))
    }
}

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|_| cfg!(feature = "internals"))
}
