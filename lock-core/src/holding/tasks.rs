//! Tasks that postpone the release of a dropped guard.

use std::sync::Arc;

use super::hold::Hold;
use crate::observe::HoldOutcome;

/// Keeps a dropped guard's lock held for as long as it exists.
pub(crate) struct HoldingTask(Arc<Hold>);

impl HoldingTask {
    pub(crate) fn new(hold: &Arc<Hold>) -> Self {
        hold.state().cold.get_or_insert_default().tasks += 1;
        Self(Arc::clone(hold))
    }
}

impl Drop for HoldingTask {
    fn drop(&mut self) {
        let is_due = self.0.state().cold.as_mut().is_some_and(|cold| {
            cold.tasks -= 1;
            cold.tasks == 0 && std::mem::take(&mut cold.is_release_postponed)
        });
        if is_due {
            self.0.release_in_background();
            self.0.bound.engine.source.counters.end_background();
        }
    }
}

impl Hold {
    /// Returns whether any [`HoldingTask`] is left.
    pub(crate) fn has_tasks(&self) -> bool {
        self.state().cold.as_ref().is_some_and(|cold| cold.tasks > 0)
    }

    /// Releases in the background, once the last [`HoldingTask`] has ended. The wait counts as
    /// background work too.
    ///
    /// This also applies to a lock that was declared lost, whose lease may last a little longer.
    pub(crate) fn release_after_tasks(self: &Arc<Self>) {
        let mut state = self.state();
        // An explicit release does not wait, and so neither do its retries.
        if !matches!(state.over, Some(HoldOutcome::GivenBack))
            && let Some(cold) = state.cold.as_mut().filter(|cold| cold.tasks > 0)
        {
            cold.is_release_postponed = true;
            self.bound.engine.source.counters.begin_background();
            return;
        }
        drop(state);
        self.release_in_background();
    }
}
