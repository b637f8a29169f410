//! An attempt, as a job's record stores it.

use lock_core::Lease;
use lock_core::observe::RunOutcome;
use serde::{Deserialize, Serialize};

use super::{MAX_TEXT, Millis};
use crate::stored::truncated;

/// The error of an attempt that was found running after its lock had gone.
const CRASHED: &str = "the replica crashed or lost the lock";

/// Names this replica, unless the user has chosen a name.
pub(crate) fn this_process() -> String {
    format!("{}:{}", gethostname::gethostname().to_string_lossy(), std::process::id())
}

/// One attempt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    pub(crate) occurrence: Option<String>,
    pub(crate) attempt: u32,
    pub(crate) runner: Option<String>,
    pub(crate) started: Option<Millis>,
    pub(crate) ended: Option<Millis>,
    /// The [name](RunOutcome::name) of the outcome.
    pub(crate) outcome: Option<String>,
    pub(crate) error: Option<String>,
}

impl Entry {
    /// Describes an attempt that this process starts under `lease`.
    pub(crate) fn start(lease: &Lease, occurrence: Option<String>, now: Millis) -> Self {
        let runner = match lease.metadata().filter(|note| !note.is_empty()) {
            Some(note) => String::from_utf8_lossy(note.as_bytes()).into_owned(),
            None => this_process(),
        };
        let runner = Some(truncated(runner, MAX_TEXT));
        let started = Some(now);
        Self { occurrence, attempt: 1, runner, started, ..Self::default() }
    }

    pub(crate) fn end(&mut self, outcome: RunOutcome, error: Option<String>, now: Millis) {
        self.outcome = Some(outcome.name().into());
        self.error = error.map(|error| truncated(error, MAX_TEXT));
        self.ended = Some(now);
    }

    /// Ends an attempt that was found running after its lock had gone.
    pub(crate) fn end_in_crash(&mut self, now: Millis) {
        self.end(RunOutcome::Interrupted, Some(CRASHED.into()), now);
    }

    /// Whether this is an attempt of the occurrence `name`.
    pub(crate) fn is_for(&self, name: &str) -> bool {
        self.occurrence.as_deref() == Some(name)
    }

    pub(crate) fn is_success(&self) -> bool {
        self.outcome.as_deref() == Some(RunOutcome::Succeeded.name())
    }

    /// Whether the work failed or crashed, as opposed to succeeding or being stopped by a shutdown.
    pub(crate) fn has_failed(&self) -> bool {
        self.outcome.as_deref() == Some(RunOutcome::Failed.name()) || self.has_crashed()
    }

    /// Whether the attempt's replica may have finished the work without being able to record that.
    pub(crate) fn has_crashed(&self) -> bool {
        self.error.as_deref() == Some(CRASHED)
    }

    /// Whether both describe the same attempt, perhaps with different outcomes.
    pub(crate) fn is_same_attempt(&self, other: &Self) -> bool {
        (&self.occurrence, self.attempt, self.started)
            == (&other.occurrence, other.attempt, other.started)
    }
}
