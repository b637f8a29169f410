//! Code written before `Capability::Values` existed keeps working, whether or not its provider has
//! gained that capability. Its tests use only the API of version 04e528e.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::sync::Arc;

use lock_core::backend::{Claim, Inspect, List, ProviderInfo, Revoke};
use lock_core::{Capability, Lock, LockClient, LockProvider};
use lock_memory::MemoryProvider;
use lock_testkit::{Outcome, Pace, Subject, cases, check};

fn store() -> MemoryProvider {
    MemoryProvider::builder().as_stand_in().build()
}

/// A wrapper that forwards every capability of that version.
#[derive(Debug)]
struct Wrapper(MemoryProvider);

impl LockProvider for Wrapper {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        self.0.as_inspect()
    }

    fn as_list(&self) -> Option<&dyn List> {
        self.0.as_list()
    }

    fn as_revoke(&self) -> Option<&dyn Revoke> {
        self.0.as_revoke()
    }
}

#[tokio::test]
async fn a_wrapper_still_has_every_known_capability() {
    let known = Capability::KNOWN.iter().copied();
    LockClient::builder(Wrapper(store())).require(known).build().unwrap();
}

#[test]
fn a_suite_that_expects_a_released_list_still_passes() {
    let name = "bl38_capabilities_are_the_expected_ones";
    let case = cases::all().into_iter().find(|case| case.name == name).unwrap();
    let subjects: [fn() -> Subject; 2] =
        [|| Subject::new(store()), || Subject::new(Wrapper(store()))];
    for subject in subjects {
        for list in [Capability::ALL, Capability::KNOWN] {
            let subject = move || async move { subject().expects(list.iter().copied()) };
            assert_eq!(check("older", Pace::Paused, case, subject).unwrap(), Outcome::Shown);
        }
    }
}

/// The 44 families of version 0.1.2 can still be named. The API check does not see hidden items.
#[expect(unused_imports, reason = "it is enough that these paths resolve")]
mod released_families {
    use lock_testkit::cases::{
        batches, coalescing, coalescing_client, coalescing_used_keys, connections, copies,
        data_loss, each_key, exclusion, expiry, fencing, floor, foreign, granted, guard, handover,
        hints, hooks, identity, inspect, keys, leaks, lifetimes, loss, manage, many, names,
        outages, owner, paging, permits, queue, queue_modes, ranges, release, same_owner,
        schedules, semaphores, shared, turns, undo, value_lifetime, values, waiting,
    };
}
