//! Blind mutants of a store with shared locks and semaphores.
//!
//! Like the parent module, this one was written without reading the conformance suite.

pub mod bug;
pub mod caught;
mod data;
mod lock;
mod operations;
mod queue;
pub mod store;

use lock_core::Capability;
use lock_testkit::Subject;

use bug::Bug;
use store::Store;

/// Creates a subject for a fresh store with this bug, using every hook that the store supports.
pub fn subject(bug: Option<Bug>) -> Subject {
    let store = Store::new(bug);
    let [expiring, cutting, losing, counting] = std::array::from_fn(|_| store.clone());
    Subject::new(store.clone())
        .expects([
            Capability::Fencing,
            Capability::FencingFloor,
            Capability::HandOver,
            Capability::Hints,
            Capability::Inspect,
            Capability::Metadata,
            Capability::Queue,
            Capability::Semaphores,
            Capability::ServerClock,
            Capability::SharedLocks,
        ])
        .another(store.another())
        .neighbour(store.neighbour())
        .expire_with(move |key| {
            expiring.expire(&key);
            async {}
        })
        .cut_with(move || {
            cutting.cut();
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
