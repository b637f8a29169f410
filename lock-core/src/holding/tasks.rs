//! Tasks that postpone the release of a dropped guard.

use std::sync::Arc;

use super::hold::Hold;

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
        }
    }
}

impl Hold {
    /// Releases in the background, once the last [`HoldingTask`] has ended.
    pub(crate) fn release_after_tasks(self: &Arc<Self>) {
        let mut state = self.state();
        // A hold that has ended protects nothing, and may be a release that must be retried.
        if state.over.is_none()
            && let Some(cold) = state.cold.as_mut().filter(|cold| cold.tasks > 0)
        {
            cold.is_release_postponed = true;
            return;
        }
        drop(state);
        self.release_in_background();
    }
}
