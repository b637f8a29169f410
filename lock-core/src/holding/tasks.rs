//! Tasks that postpone the release of a dropped guard.

use std::sync::Arc;

use super::hold::Hold;
use crate::clock::Moment;
use crate::observe::HoldOutcome;

/// The tasks that were started with `Lease::spawn`.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    running: usize,
    /// The work was interrupted, and its tasks may keep the lock until this time.
    until: Option<Moment>,
    /// The guard has been dropped, so the last task releases the lock.
    is_release_postponed: bool,
    /// When the tasks will have kept the lock for a TTL on their own. Cleared by the warning.
    warn_at: Option<Moment>,
}

/// Keeps a dropped guard's lock held for as long as it exists.
pub(crate) struct HoldingTask(Arc<Hold>);

impl HoldingTask {
    pub(crate) fn new(hold: &Arc<Hold>) -> Self {
        hold.state().cold.get_or_insert_default().tasks.running += 1;
        Self(Arc::clone(hold))
    }
}

impl Drop for HoldingTask {
    fn drop(&mut self) {
        let is_due = self.0.state().cold.as_mut().is_some_and(|cold| {
            cold.tasks.running -= 1;
            cold.tasks.running == 0 && std::mem::take(&mut cold.tasks.is_release_postponed)
        });
        if is_due {
            self.0.release_in_background();
            self.0.bound.engine.source.counters.end_background();
        }
    }
}

/// Records that the work was interrupted. Its tasks may keep the lock `until` this time.
pub(crate) fn record_interruption(hold: &Hold, until: Moment) {
    let mut state = hold.state();
    let limit = &mut state.cold.get_or_insert_default().tasks.until;
    *limit = Some(limit.map_or(until, |earlier| earlier.min(until)));
}

/// Returns whether the work was interrupted or has lost the lock, and has left tasks behind.
#[inline]
pub(crate) fn has_abandoned_tasks(hold: &Hold) -> bool {
    let state = hold.state();
    let Some(cold) = state.cold.as_ref().filter(|cold| cold.tasks.running > 0) else {
        return false;
    };
    cold.tasks.until.is_some() || state.over.is_some()
}

/// Leaves the release to the last [`HoldingTask`], and returns `false` if there is none. The
/// wait counts as background work.
pub(super) fn postpone_release(hold: &Hold) -> bool {
    let mut state = hold.state();
    // If the holder has ended the hold explicitly, the clean-up does not wait for tasks either.
    let may_wait = matches!(state.over, None | Some(HoldOutcome::Lost(_)));
    let ttl = state.validity.ttl();
    let Some(cold) = state.cold.as_mut().filter(|cold| may_wait && cold.tasks.running > 0) else {
        return false;
    };

    cold.tasks.is_release_postponed = true;
    cold.tasks.warn_at = Some(hold.now().after(ttl.as_duration()));
    hold.bound.engine.source.counters.begin_background();
    // The limit applies only now, because the guard's owner needed the lock until now. A job, for
    // example, first records its run.
    cold.hold_until = cold.hold_until.into_iter().chain(cold.tasks.until).min();
    drop(state);
    hold.changed.notify_waiters();
    true
}

/// Warns once if tasks have postponed the release for a whole TTL, because they may be waiting for
/// it. Only renewals can keep a lock that long, so they call this, and no timer is needed.
pub(super) fn warn_if_overdue(hold: &Hold) {
    let mut state = hold.state();
    let Some(cold) = &mut state.cold else { return };
    let is_overdue = cold.tasks.warn_at.take_if(|at| *at <= hold.now()).is_some();
    let tasks = cold.tasks.running;
    let is_held = state.over.is_none();
    drop(state);

    if is_overdue && is_held && tasks > 0 {
        tracing::warn!(
            key = %hold.bound.key(),
            tasks,
            "tasks from `Lease::spawn` have kept the lock for a whole TTL after its holder stopped, \
             and it stays held until they end; start a task that runs for as long as the lock is \
             held with `tokio::spawn` instead"
        );
    }
}
