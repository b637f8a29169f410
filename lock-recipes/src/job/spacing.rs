//! Keeping the next run of a job away until `at_least` has passed (guarantee J3).
//!
//! The interval is itself a lock, which is held during the run and has its TTL adjusted afterwards.
//! No extra request can then fail between finishing the work and recording it.

use std::sync::Arc;
use std::time::Duration;

use lock_core::__client::{is_fully_renewed, limit_renewals, request_timeout, spawn_before_drain};
use lock_core::clock::{Clock, Moment};
use lock_core::{Acquire, LockGuard, Result};
use tokio::task::JoinHandle;

use super::{Job, with_clock_margin};

/// A shorter pause is slept through, because some stores do not support such short leases.
const MIN_STORED_PAUSE: Duration = Duration::from_secs(1);

const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Job {
    /// Waits until `end` for the pause marker, if the job has one. An outage does not end the wait.
    pub(super) async fn wait_for_pause(&self, end: Moment) -> Result<Option<LockGuard>> {
        let Some(lock) = &self.pause else { return Ok(None) };
        let clock = self.locks.clock();
        loop {
            let left = end.since(clock.now());
            // A short wait could cut its only request short, which would look like an outage.
            let is_short = left < request_timeout(&self.locks);
            let lock = lock.clone();
            let lock = if is_short { lock.no_wait() } else { lock.standby().wait_at_most(left) };
            match lock.acquire().await {
                Err(error) if error.is_unavailable() && clock.now() < end => {
                    clock.sleep(RETRY_DELAY).await;
                }
                Err(error) if error.is_contended() && is_short && clock.now() < end => {
                    clock.sleep_until(end).await;
                }
                result => return result.map(Some),
            }
        }
    }
}

/// The pause marker of a run that has started. However the run ends, the marker is left in place.
///
/// During the run it has the TTL of the job's lock, so that a crash does not delay the retry.
pub(crate) struct Spacing {
    /// The marker, and how to acquire it again.
    pause: Option<(LockGuard, Acquire)>,
    clock: Arc<dyn Clock>,
    until: Moment,
}

impl Spacing {
    /// Starts the time between two runs. There is no marker if the job has no `at_least`.
    pub(crate) fn begin(job: &Job, pause: Option<LockGuard>) -> Self {
        let clock = Arc::clone(job.locks.clock());
        if let Some((pause, at_most)) = pause.as_ref().zip(job.at_most) {
            // A run that blocks its runtime must not keep the next one away through the marker.
            limit_renewals(pause, clock.now().after(at_most.max(job.at_least)));
        }
        Self { pause: pause.zip(job.pause.clone()), until: clock.now().after(job.at_least), clock }
    }

    /// Waits until the store keeps the marker by itself. That continues if this future is dropped.
    pub(crate) async fn finish(mut self) {
        if let Some(task) = self.spawn() {
            let _ = task.await; // it is cancelled only with its runtime
        }
    }

    fn spawn(&mut self) -> Option<JoinHandle<()>> {
        let (pause, lock) = self.pause.take()?;
        let lease = pause.lease();
        Some(spawn_before_drain(&lease, keep(pause, lock, Arc::clone(&self.clock), self.until)))
    }
}

impl Drop for Spacing {
    fn drop(&mut self) {
        self.spawn();
    }
}

async fn keep(pause: LockGuard, lock: Acquire, clock: Arc<dyn Clock>, until: Moment) {
    limit_renewals(&pause, Moment::NEVER);
    loop {
        let rest = until.since(clock.now());
        if rest < MIN_STORED_PAUSE {
            clock.sleep_until(until).await;
            let _ = pause.release().await; // at worst, it expires
            return;
        }

        match pause.renew_to(with_clock_margin(rest)).await {
            Ok(()) if is_fully_renewed(&pause) => return pause.forget(),
            // An earlier renewal may still arrive, and reset the marker to its old TTL.
            Ok(()) => clock.sleep(MIN_STORED_PAUSE).await,
            Err(error) if error.is_lost() => break,
            Err(_) => clock.sleep(RETRY_DELAY).await,
        }
    }

    // The marker can be lost on its own, while the job's lock still keeps the next run away.
    let _ = pause.release().await;
    let rest = until.since(clock.now()).max(MIN_STORED_PAUSE);
    if let Ok(pause) = lock.ttl(with_clock_margin(rest)).no_renewal().no_wait().acquire().await {
        pause.forget();
    }
}
