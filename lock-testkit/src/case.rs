//! A named conformance case.

use std::fmt;
use std::future::Future;
use std::pin::Pin;

use crate::subject::Subject;

/// A named conformance case.
#[derive(Clone, Copy)]
pub struct Case {
    /// The codes of the guarantees or bug patterns that the case covers, followed by the behaviour
    /// it checks.
    pub name: &'static str,
    pub(crate) body: for<'a> fn(&'a Subject) -> Pin<Box<dyn Future<Output = ()> + 'a>>,
}

impl Case {
    /// Returns whether the case uses a single-threaded runtime even in real time. The requests of a
    /// schedule are sequential, so it also checks that no operation depends on a second thread.
    pub(crate) fn needs_one_thread(&self) -> bool {
        self.name == "random_schedules_match_the_model" || self.blocks_its_runtime()
    }

    /// Returns whether the case blocks its runtime on purpose. The runner would take that for a
    /// stall and rerun every failure, so the case measures stalls itself.
    pub(crate) fn blocks_its_runtime(&self) -> bool {
        self.name == "g3_a_lock_survives_a_blocked_runtime"
    }
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Case").field(&self.name).finish()
    }
}
