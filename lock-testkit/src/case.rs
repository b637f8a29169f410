//! A named conformance case.

use std::pin::Pin;

use crate::subject::Subject;

type Body<S> = for<'a> fn(&'a S) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

/// A named case of the suite whose subject is `S`.
#[derive(Debug)]
pub struct Case<S = Subject> {
    /// The codes of the guarantees or bug patterns that the case covers, followed by the behaviour
    /// it checks.
    pub name: &'static str,
    pub(crate) body: Body<S>,
}

// Deriving these would require them of the subject.
impl<S> Clone for Case<S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S> Copy for Case<S> {}

impl<S> Case<S> {
    pub(crate) fn new(name: &'static str, body: Body<S>) -> Self {
        Self { name, body }
    }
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
