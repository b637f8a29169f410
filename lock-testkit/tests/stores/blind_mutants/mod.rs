//! Blind mutants: a store and a set of bugs, both written from the backend contract alone, without
//! reading the conformance suite.
//!
//! They show whether the suite catches bugs that it was not designed around.

/// Defines the `BUGS` table, and one test per bug.
macro_rules! caught {
    ($($guarantee:ident { $($bug:ident by $case:ident;)* })*) => {
        /// Each bug, with the guarantee that it violates.
        pub const BUGS: &[(&str, Bug)] = &[$($((stringify!($guarantee), Bug::$bug),)*)*];

        $($(
            #[test]
            #[allow(non_snake_case, reason = "each test is named after its bug")]
            fn $bug() {
                assert_caught(Bug::$bug, stringify!($case), subject);
            }
        )*)*

        #[test]
        fn every_bug_has_a_test() {
            let listed = |bug: &Bug| BUGS.iter().any(|(_, listed)| listed == bug);
            assert!(Bug::ALL.iter().all(listed));
        }
    };
}

mod data;
#[macro_use]
pub mod bug;
pub mod caught;
mod lock;
mod operations;
mod queue;
pub mod shared;
pub mod store;

use lock_core::Capability;
use lock_testkit::Subject;

use bug::Bug;
use store::{Foreign, Store};

/// Creates a subject for a fresh store with this bug, using every hook that the store supports.
pub fn subject(bug: Option<Bug>) -> Subject {
    let store = Store::new(bug);
    let [expiring, planting, reading, cutting, stalling, losing, counting] =
        std::array::from_fn(|_| store.clone());
    Subject::new(store.clone())
        .expects([
            Capability::Fencing,
            Capability::FencingFloor,
            Capability::HandOver,
            Capability::Hints,
            Capability::Inspect,
            Capability::Metadata,
            Capability::Queue,
            Capability::ServerClock,
        ])
        .another(store.another())
        .neighbour(store.neighbour())
        .expire_with(move |key| {
            expiring.expire(&key);
            async {}
        })
        .plant_with(
            move |key, foreign| {
                planting.plant(&key, convert_foreign(foreign));
                async { true }
            },
            move |key| {
                let found = reading.raw(&key);
                async { found }
            },
        )
        .cut_with(move || {
            cutting.cut();
            async {}
        })
        .stall_with(move |key, on| {
            if on {
                stalling.stall(&key);
            } else {
                stalling.unstall(&key);
            }
            async {}
        })
        .lose_data_with(move || {
            losing.lose_data();
            async {}
        })
        .count_with(move || {
            let count = counting.resources();
            async move { count }
        })
}

pub(crate) fn convert_foreign(foreign: lock_testkit::Foreign) -> Foreign {
    match foreign {
        lock_testkit::Foreign::Lock => Foreign::Lock,
        lock_testkit::Foreign::LockFor(ttl) => Foreign::LockFor(ttl),
        _ => Foreign::Data,
    }
}
