//! Deciding whether work was interrupted, and releasing its lock accordingly (guarantee G5).
//!
//! Work is complete once it has returned and its tasks from [`Lease::spawn`] have ended. If it is
//! dropped or panics before that, it is interrupted, and the tasks must still finish under the lock.
//! A recipe that stops work by itself, or catches its panic, returns normally, so the verdict is
//! kept in the hold instead of in a result.

use std::pin::Pin;

use super::guard::LockGuard;
use super::lease::Lease;
use crate::clock::Moment;
use crate::error::Result;
use crate::holding::tasks;

/// Runs work under these leases and waits for its tasks, or records that it was interrupted.
///
/// The work and its tasks may keep the locks `until` this time, after which the locks count as lost.
///
/// # Errors
///
/// Fails if a lock was lost before the tasks that the work left running had ended.
pub async fn run_work<F: Future>(
    leases: &[Lease],
    until: Moment,
    work: impl FnOnce() -> F,
) -> Result<F::Output> {
    let mut unfinished = Unfinished { leases, until };
    unfinished.limit_renewals(until);
    let output = work().await;

    // A task may start another one, on any of the leases.
    while let Some(lease) = leases.iter().find(|lease| tasks::must_wait(&lease.hold)) {
        // Erased, so that it adds nothing to the size or the depth of the caller's future.
        let wait: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(tasks::wait(&lease.hold));
        wait.await?;
    }
    unfinished.limit_renewals(Moment::NEVER);
    unfinished.leases = &[];
    Ok(output)
}

/// Checks whether the work may have stopped early because of a loss.
///
/// Any clone of the lease counts, so our own code must not query one while the work runs.
///
/// # Errors
///
/// Fails if the lease or its cancellation token has reported a loss.
pub fn check_seen_loss(lease: &Lease) -> Result<()> {
    if lease.hold.was_loss_told() { Err(lease.lost_error()) } else { Ok(()) }
}

/// Returns whether a task has panicked while [`run_work`] waited for it.
pub fn has_task_panicked(lease: &Lease) -> bool {
    tasks::has_panicked(&lease.hold)
}

/// Makes a lock count as lost instead of being renewed after this time, even if its holder's
/// runtime is blocked.
pub fn limit_renewals(lease: &Lease, until: Moment) {
    tasks::limit_renewals(&lease.hold, until);
}

/// Records an interruption in its leases when it is dropped.
struct Unfinished<'a> {
    leases: &'a [Lease],
    until: Moment,
}

impl Unfinished<'_> {
    /// Sets or lifts the limit, if the work has one.
    #[inline]
    fn limit_renewals(&self, until: Moment) {
        if self.until != Moment::NEVER {
            self.leases.iter().for_each(|lease| limit_renewals(lease, until));
        }
    }
}

impl Drop for Unfinished<'_> {
    #[inline]
    fn drop(&mut self) {
        // A job still needs the lock to record the interruption.
        self.limit_renewals(Moment::NEVER);
        for lease in self.leases {
            tasks::record_interruption(&lease.hold, self.until);
        }
    }
}

/// Releases a lock after [`run_work`]. If tasks are still running, this leaves the release to
/// them. A loss is in the log when this returns.
///
/// # Errors
///
/// Fails only if the lock was lost. Any other failure is retried in the background.
pub async fn release_after_work(guard: LockGuard) -> Result<()> {
    let released =
        if tasks::are_running(&guard.hold) { Ok(()) } else { guard.hold.release().await };
    guard.hold.wait_for_log().await;
    released.or_else(|error| if error.is_lost() { Err(error) } else { Ok(()) })
}
