//! How much work the suites do in this workspace's own test runs.
//!
//! `cargo xtask test` selects a tier with `LOCK_TESTKIT_TIER`, and adds up the file that
//! `LOCK_TESTKIT_SLEEPS` names. Both variables need the `internals` feature and are not public API.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::time::Duration;

/// The families of cases that test what the locks of one provider share, such as its batches,
/// subscriptions and connections.
pub(crate) const NEED_ONE_PROVIDER: [&str; 6] =
    ["batch_renewal", "coalescing", "connections", "hints", "leaks", "one_owner_many_keys"];

/// Shorter sleeps are mostly polls, whose number depends on the speed of the machine.
const SHORTEST_COUNTED_SLEEP: Duration = Duration::from_millis(50);

/// A level of effort.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// Loops in real time run for as long as they may, and nearly every case runs on one provider
    /// and then on two. This is what third parties and the slow tier get.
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

/// Records that a case has asked to sleep in real time.
pub(crate) fn count_sleep(time: Duration) {
    let Some(path) = variable("LOCK_TESTKIT_SLEEPS") else { return };
    if time >= SHORTEST_COUNTED_SLEEP {
        // A single write keeps lines from concurrent processes from interleaving.
        let line = format!("{}\n", time.as_millis());
        let file = OpenOptions::new().append(true).create(true).open(&path);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            panic!("failed to write to {}: {error}", path.display());
        }
    }
}

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|_| cfg!(feature = "internals"))
}
