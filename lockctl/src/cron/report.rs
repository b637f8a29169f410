//! The lines that `lockctl cron` writes to standard error.
//!
//! They are written in the background, so that a blocked pipe cannot keep a run from being
//! recorded.

use std::time::Instant;

use leasehold::observe::{Event, EventKind, Observer, RecipeEvent, RunOutcome};
use leasehold::recipes::JobRun;

use crate::say;

/// Reports the start and the end of one run of the command.
pub(super) struct Attempt {
    /// The job, occurrence and attempt, until the end has been reported.
    name: Option<String>,
    began: Instant,
}

impl Attempt {
    pub(super) fn start(run: &JobRun, limit: u32) -> Self {
        let key = run.lease().key();
        let occurrence = run.occurrence();
        let number = run.attempt();
        let limit = if run.is_requested() { "on request".into() } else { format!("of {limit}") };
        let name = format!("`{key}` for {occurrence}, attempt {number} {limit}");
        say::remark_later(&format!("{name}: started"));
        Self { name: Some(name), began: Instant::now() }
    }

    pub(super) fn end(mut self, result: &Result<(), String>, is_shutting_down: bool) {
        let name = self.name.take().unwrap_or_default();
        let took = self.took();
        match result {
            Ok(()) => say::remark_later(&format!("{name}: succeeded after {took}")),
            Err(cause) if is_shutting_down => {
                tracing::warn!("{name}: stopped by the shutdown after {took}: {cause}");
            }
            Err(cause) => tracing::warn!("{name}: failed after {took}: {cause}"),
        }
    }

    fn took(&self) -> String {
        say::brief(self.began.elapsed())
    }
}

/// The library drops the work as soon as the lock is gone.
impl Drop for Attempt {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            tracing::warn!("{name}: interrupted after {}: the lock was lost", self.took());
        }
    }
}

/// Reports what happens to the job between runs.
#[derive(Debug)]
pub(super) struct Reporter;

impl Observer for Reporter {
    fn on_event(&self, event: &Event) {
        let EventKind::Recipe(recipe) = event.kind() else { return };

        let message = match recipe {
            RecipeEvent::JobMissed { count: 1 } => "missed 1 occurrence".into(),
            RecipeEvent::JobMissed { count } => format!("missed {count} occurrences"),
            RecipeEvent::JobPause { skipped: count @ 1.., .. } => {
                let noun = if *count == 1 { "occurrence" } else { "occurrences" };
                let key = event.key();
                return say::remark_later(&format!(
                    "`{key}`: skipped {count} {noun} because of a pause"
                ));
            }
            // The client has logged the loss already.
            RecipeEvent::Retrying(error) if error.is_lost() => return,
            RecipeEvent::Retrying(error) => format!("{error:#}; will keep trying"),
            RecipeEvent::JobRun { outcome: RunOutcome::GaveUp, .. } => {
                "gave up on an occurrence that did not succeed".into()
            }
            RecipeEvent::JobRun { outcome: RunOutcome::Unrecorded, .. } => {
                "the command succeeded, but that was not recorded, so it may run again".into()
            }
            RecipeEvent::JobRun { outcome: RunOutcome::Interrupted, took: None } => {
                "the last attempt ended in a crash or a lost lock".into()
            }
            _ => return,
        };

        tracing::warn!("`{}`: {message}", event.key());
    }
}
