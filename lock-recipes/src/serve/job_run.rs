//! What the work of a served job knows about its attempt.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use lock_core::{CancellationToken, FencingToken, Lease};

use crate::occurrence::Occurrence;

/// One attempt at an occurrence, as passed to the work of [`Job::serve`](crate::Job::serve).
#[derive(Clone, Debug)]
pub struct JobRun {
    pub(super) lease: Lease,
    pub(super) occurrence: Occurrence,
    pub(super) scheduled: SystemTime,
    pub(super) attempt: u32,
    pub(super) is_requested: bool,
    pub(super) shutdown: CancellationToken,
    /// Cancelled once the work has failed, panicked or been dropped.
    pub(super) failed: CancellationToken,
    /// Whether any clone has told the work to stop.
    pub(super) has_seen_stop: Arc<AtomicBool>,
}

impl JobRun {
    /// Returns the occurrence, whose name is the same for every attempt on every replica. That
    /// makes it a good idempotency key.
    pub fn occurrence(&self) -> &Occurrence {
        &self.occurrence
    }

    /// Returns the time for which the run was scheduled, which may be hours ago. For a
    /// [requested run](crate::Job::request_run), that is the time of the request.
    pub fn scheduled(&self) -> SystemTime {
        self.scheduled
    }

    /// Returns the number of this attempt, starting at 1. An attempt that was stopped by a shutdown
    /// is not counted, so its number is used again.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns whether an operator [asked](crate::Job::request_run) for this attempt. It is not
    /// retried if it fails, and does not count towards the [limit](crate::JobBuilder::attempts).
    pub fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Returns whether the work should stop, because the replica is shutting down or has lost the
    /// lock.
    ///
    /// It also becomes `true` once the work has returned `Err`, panicked or been dropped, so that
    /// its [tasks](Lease::spawn) can end. A failure still counts as a failure.
    ///
    /// Once this has returned `true`, the attempt counts as interrupted even if the work returns
    /// `Ok`, and the occurrence is attempted again within its [limit](crate::JobBuilder::attempts).
    /// Check it before each step, rather than after the last one.
    pub fn is_stopping(&self) -> bool {
        let is_stopping =
            self.shutdown.is_cancelled() || self.failed.is_cancelled() || !self.lease.is_held();
        self.has_seen_stop.fetch_or(is_stopping, Ordering::Relaxed);
        is_stopping
    }

    /// Waits until the work should stop. The attempt then counts as interrupted, as it does after
    /// [`is_stopping`](Self::is_stopping) has returned `true`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn stopping(&self) {
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => {}
            () = self.failed.cancelled() => {}
            _ = self.lease.lost() => {}
        }
        self.has_seen_stop.store(true, Ordering::Relaxed);
    }

    /// Returns the fencing token of the job's lock, which is larger for each attempt.
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.lease.fencing_token()
    }

    /// Returns the lease of the job's lock.
    ///
    /// If any clone of it reports a loss, or a loss cancels its [token](Lease::cancellation_token),
    /// the attempt counts as interrupted even if the work returns `Ok`.
    ///
    /// **Do not set its [value](Lease::set_value)**, which is the job's record. Keep checkpoints
    /// under a lock with another key.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }
}
