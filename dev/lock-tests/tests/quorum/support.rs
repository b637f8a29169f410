//! A quorum of memory stores for the conformance suite.

use lock_memory::MemoryProvider;
use lock_quorum::Quorum;
use lock_testkit::Subject;

/// Returns a subject for a quorum of `size` nodes.
pub(crate) fn subject(size: usize) -> Subject {
    let nodes: Vec<_> = (0..size).map(|_| MemoryProvider::new()).collect();
    let stores = nodes.clone();
    Subject::new(Quorum::new(nodes).unwrap()).expire_with(move |key| {
        stores.iter().for_each(|store| store.expire_now(&key));
        async {}
    })
}
