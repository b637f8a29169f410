//! How long work, and the tasks that it has spawned, keep a lock.

use std::sync::Arc;

use super::hold::Hold;
use super::state::TIMER_SLACK;
use crate::clock::Moment;
use crate::error::Result;
use crate::loss::Loss;
use crate::observe::HoldOutcome;

/// The tasks that were started with `Lease::spawn`.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    running: usize,
    /// The work has returned, and its caller waits for the tasks.
    are_awaited: bool,
    /// A task has panicked since then. An earlier panic was for the work to handle.
    has_panicked: bool,
    /// The work is running, and the lock is not renewed after this time.
    renew_until: Option<Moment>,
    /// The work was interrupted, and its tasks may keep the lock until this time.
    until: Option<Moment>,
    /// The guard has been dropped, so the last task releases the lock.
    is_release_postponed: bool,
    /// When the tasks will have kept the lock for a TTL on their own, or never once that
    /// has been logged.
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
        let mut state = self.0.state();
        let tasks = &mut state.cold.get_or_insert_default().tasks;
        tasks.running -= 1;
        tasks.has_panicked |= tasks.are_awaited && std::thread::panicking();
        if tasks.running > 0 {
            return;
        }

        tasks.warn_at = None;
        let is_due = std::mem::take(&mut tasks.is_release_postponed);
        drop(state);
        self.0.changed.notify_waiters();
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

/// Makes the first renewal after this time end the hold instead.
pub(crate) fn limit_renewals(hold: &Hold, until: Moment) {
    // A holder that is not blocked stops its work by a timer, and then lifts the limit.
    hold.state().cold.get_or_insert_default().tasks.renew_until = Some(until.after(TIMER_SLACK));
}

/// Returns whether any task is running.
#[inline]
pub(crate) fn are_running(hold: &Hold) -> bool {
    hold.state().cold.as_ref().is_some_and(|cold| cold.tasks.running > 0)
}

/// Returns whether tasks are running, and their work has not been interrupted.
#[inline]
pub(crate) fn must_wait(hold: &Hold) -> bool {
    let state = hold.state();
    state.cold.as_ref().is_some_and(|cold| cold.tasks.running > 0 && cold.tasks.until.is_none())
}

/// Waits until no task is running, and fails if the lock is lost before that.
pub(crate) async fn wait(hold: &Hold) -> Result<()> {
    let warn_at = hold.now().after(hold.ttl().as_duration());
    if let Some(cold) = hold.state().cold.as_mut().filter(|cold| cold.tasks.running > 0) {
        cold.tasks.are_awaited = true;
        cold.tasks.warn_at = Some(warn_at);
    }

    tokio::select! {
        biased;
        () = hold.wait_for(|| (!are_running(hold)).then_some(())) => {}
        _ = hold.wait_for_end() => {}
    }

    // A task may have ended early because it found the lock lost.
    hold.stop_if_due();
    if hold.over().is_some() { Err(hold.lost_error()) } else { Ok(()) }
}

/// Returns whether a task has panicked during the [`wait`] for it.
pub(crate) fn has_panicked(hold: &Hold) -> bool {
    hold.state().cold.as_ref().is_some_and(|cold| cold.tasks.has_panicked)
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
    cold.tasks.warn_at.get_or_insert(hold.now().after(ttl.as_duration()));
    hold.bound.engine.source.counters.begin_background();
    // The limit applies only now, because the guard's owner needed the lock until now. A job, for
    // example, first records its run.
    cold.hold_until = cold.hold_until.into_iter().chain(cold.tasks.until).min();
    drop(state);
    hold.changed.notify_waiters();
    true
}

/// Ends a hold whose work has outlasted its limit, and warns once if tasks have kept the lock for a
/// whole TTL on their own, because they may be waiting for its release.
///
/// Only renewals can keep a lock that long, so each of them calls this, and no timer is needed.
pub(super) fn check_limits(hold: &Hold) {
    let mut state = hold.state();
    let is_held = state.over.is_none();
    let Some(cold) = state.cold.as_mut().filter(|_| is_held) else { return };
    let has_passed = |limit: Option<Moment>| limit.is_some_and(|at| at <= hold.now());
    if has_passed(cold.tasks.renew_until) {
        drop(state);
        hold.end(HoldOutcome::Lost(Loss::MaxHold));
    } else if has_passed(cold.tasks.warn_at) {
        cold.tasks.warn_at = Some(Moment::NEVER);
        let tasks = cold.tasks.running;
        drop(state);
        tracing::warn!(
            key = %hold.bound.key(),
            tasks,
            "tasks from `Lease::spawn` have kept the lock for a whole TTL after its holder stopped, \
             and it stays held until they end; start a task that runs for as long as the lock is \
             held with `tokio::spawn` instead"
        );
    }
}
