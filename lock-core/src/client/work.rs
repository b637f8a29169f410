//! Deciding whether work was interrupted, and releasing its lock accordingly (guarantee G5).
//!
//! Work is interrupted if it is dropped or panics. It then has not awaited its tasks from
//! [`Lease::spawn`], which must finish under the lock. A recipe that stops work by itself, or catches
//! its panic, returns normally, so the verdict is kept in the hold instead of in a result.

use super::guard::LockGuard;
use super::lease::Lease;
use crate::clock::Moment;
use crate::error::Result;
use crate::holding::tasks;

/// Runs work under these leases, and records in them if it is interrupted.
///
/// Its tasks may then keep the locks `until` this time, after which the locks count as lost.
pub async fn run_work<F: Future>(
    leases: &[Lease],
    until: Moment,
    work: impl FnOnce() -> F,
) -> F::Output {
    let mut unfinished = Unfinished { leases, until };
    let output = work().await;
    unfinished.leases = &[];
    output
}

/// Records an interruption in its leases when it is dropped.
struct Unfinished<'a> {
    leases: &'a [Lease],
    until: Moment,
}

impl Drop for Unfinished<'_> {
    #[inline]
    fn drop(&mut self) {
        for lease in self.leases {
            tasks::record_interruption(&lease.hold, self.until);
        }
    }
}

/// Releases a lock after [`run_work`]. If interrupted work has left tasks running, this returns at
/// once and leaves the release to them.
///
/// # Errors
///
/// Fails only if the lock was lost. Any other failure is retried in the background.
pub async fn release_after_work(guard: LockGuard) -> Result<()> {
    if tasks::has_abandoned_tasks(&guard.hold) {
        return Ok(());
    }
    guard.hold.release().await.or_else(|error| if error.is_lost() { Err(error) } else { Ok(()) })
}
