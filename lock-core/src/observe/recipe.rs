//! Events reported by recipes: the jobs, elections and idempotency keys that are built on locks.

use std::time::{Duration, SystemTime};

use tracing::Level;

use crate::error::Error;
use crate::value::LockKey;

/// Something that happened in a recipe, reported with
/// [`LockClient::report`](crate::LockClient::report).
///
/// The event's [key](super::Event::key) is the name of the job, election or `Once`, and never an
/// idempotency key, so it is suitable as a metric label.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum RecipeEvent {
    /// This process finished or skipped a run of a job.
    JobRun {
        /// How the run ended.
        outcome: RunOutcome,
        /// How long the work took, or `None` if this process did not run it.
        took: Option<Duration>,
    },
    /// Occurrences of a job were passed over without being attempted.
    JobMissed {
        /// The number of occurrences.
        count: u64,
    },
    /// The state of a job across all replicas. Each replica that serves the job reports it at least
    /// once a minute. One that cannot reach the store, or has stopped serving, reports the earliest
    /// deadline that can be true.
    JobState {
        /// When the last successful run ended.
        last_success: Option<SystemTime>,
        /// The time after which the job is overdue, unless it has succeeded again.
        deadline: Option<SystemTime>,
    },
    /// This process finished or skipped a request with an idempotency key.
    OnceRun {
        /// How the request ended.
        outcome: RunOutcome,
        /// How long the work took, or `None` if this call did not run it.
        took: Option<Duration>,
    },
    /// A candidate's role in its election changed.
    Election(Role),
    /// A recipe hit an error, and will try again.
    Retrying(Error),
    /// Whether a served job is paused. This follows each [`JobState`](Self::JobState), and is also
    /// reported when this process skips occurrences because of a pause.
    JobPause {
        /// Whether the job is paused now. This is `false` if the replica cannot confirm that.
        is_paused: bool,
        /// The number of occurrences that were just skipped.
        skipped: u64,
    },
}

/// How a run of a job, or a request with an idempotency key, ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RunOutcome {
    /// The work succeeded, and that was recorded.
    Succeeded,
    /// The work succeeded, but recording that failed, so it may run again.
    Unrecorded,
    /// The work returned an error, panicked or took too long.
    Failed,
    /// The work was stopped by a lost lease, a shutdown or a crash.
    Interrupted,
    /// An occurrence will not be attempted again, although it has not succeeded. If its work had
    /// finished but lost the lock, it can still be recorded as a success afterwards.
    GaveUp,
    /// The work was not started, because it is done, running elsewhere or not due.
    Skipped,
    /// A stored response was returned.
    Replayed,
    /// An idempotency key was reused with a different payload.
    Mismatch,
}

impl RunOutcome {
    /// Returns a short name such as `gave_up`, for use as a metric label.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Unrecorded => "unrecorded",
            Self::Failed => "failed",
            Self::Interrupted => "interrupted",
            Self::GaveUp => "gave_up",
            Self::Skipped => "skipped",
            Self::Replayed => "replayed",
            Self::Mismatch => "mismatch",
        }
    }
}

/// A candidate's role in an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// The candidate leads.
    Leader,
    /// The candidate is waiting to lead.
    Standby,
    /// The candidate has left the election.
    Stopped,
}

impl Role {
    /// Returns a short name such as `leader`, for use as a metric label.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Standby => "standby",
            Self::Stopped => "stopped",
        }
    }
}

impl RecipeEvent {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::JobRun { .. } => "job_run",
            Self::JobMissed { .. } => "job_missed",
            Self::JobState { .. } => "job_state",
            Self::JobPause { .. } => "job_pause",
            Self::OnceRun { .. } => "once_run",
            Self::Election(_) => "election",
            Self::Retrying(_) => "retrying",
        }
    }

    pub(super) const fn level(&self) -> Level {
        use RunOutcome::{Failed, GaveUp, Interrupted, Succeeded, Unrecorded};
        match self {
            Self::JobRun { outcome: Unrecorded | Failed | Interrupted | GaveUp, .. }
            | Self::OnceRun { outcome: Unrecorded | Interrupted, .. }
            | Self::JobMissed { .. }
            | Self::Retrying(_) => Level::WARN,
            Self::JobRun { outcome: Succeeded, .. }
            | Self::JobPause { skipped: 1.., .. }
            | Self::Election(_) => Level::INFO,
            Self::JobRun { .. }
            | Self::JobPause { .. }
            | Self::OnceRun { .. }
            | Self::JobState { .. } => Level::DEBUG,
        }
    }

    /// Logs the event with `tracing`.
    pub(super) fn trace(&self, provider: &str, name: &LockKey) {
        // `tracing` needs each level as a constant.
        macro_rules! log {
            ($($fields:tt)*) => {
                match self.level() {
                    Level::WARN => tracing::warn!(provider, %name, $($fields)*),
                    Level::INFO => tracing::info!(provider, %name, $($fields)*),
                    _ => tracing::debug!(provider, %name, $($fields)*),
                }
            };
        }

        match self {
            Self::JobRun { outcome, took } => {
                let took = took.map(tracing::field::debug);
                log!(outcome = outcome.name(), took, "job run ended");
            }
            Self::JobMissed { count } => log!(count, "job missed occurrences"),
            Self::JobState { last_success, deadline } => {
                log!(?last_success, ?deadline, "job state");
            }
            Self::JobPause { is_paused, skipped } => log!(is_paused, skipped, "job pause"),
            Self::OnceRun { outcome, took } => {
                let took = took.map(tracing::field::debug);
                log!(outcome = outcome.name(), took, "idempotent request ended");
            }
            Self::Election(role) => log!(role = role.name(), "election role changed"),
            Self::Retrying(cause) => log!(%cause, "recipe failed, retrying"),
        }
    }
}
