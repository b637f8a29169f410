//! The changes that each step and each attempt make to the record.

use lock_core::observe::RunOutcome;

use super::plan::{Plan, Unattempted};
use crate::record::{Current, Entry, Millis, Record};

/// How many attempts of an occurrence can be stopped by a shutdown without counting. The limit is
/// for work that itself causes the shutdown.
const MAX_REFUNDS: u32 = 10;

/// How an attempt ended, as far as its own replica knows.
#[derive(Debug)]
pub(super) enum Ending {
    Succeeded,
    Failed(String),
    /// Failed, and has given up its occurrence.
    Final(String),
    /// Stopped by a shutdown, with this error.
    Stopped(String),
    /// The replica shut down or lost the lock before the work could start.
    NotStarted,
}

impl Ending {
    pub(super) fn outcome(&self) -> RunOutcome {
        match self {
            Self::Succeeded => RunOutcome::Succeeded,
            Self::Failed(_) | Self::Final(_) => RunOutcome::Failed,
            Self::Stopped(_) | Self::NotStarted => RunOutcome::Interrupted,
        }
    }

    fn apply(&self, run: &mut Entry, now: Millis) {
        let error = match self {
            Self::Succeeded => None,
            Self::Failed(error) | Self::Final(error) => Some(error.clone()),
            Self::Stopped(error) => Some(format!("the replica shut down: {error}")),
            Self::NotStarted => {
                Some("the replica shut down or lost the lock before the start".into())
            }
        };
        run.end(self.outcome(), error, now);
    }
}

impl Plan {
    /// Closes the owed occurrences up to and including `last`, as paused or else as missed.
    pub(super) fn skip(&self, record: &mut Record, last: Millis, is_paused: bool) -> Unattempted {
        let floor = self.floor(record);
        let mut counts = Unattempted::default();
        counts.add(self.count(floor, last), is_paused);
        counts.record(record, self.after(floor).unwrap_or(last));
        self.leave_gap(record, last, counts != Unattempted::default());
        record.closed = record.closed.max(last);
        self.update_next(record);
        counts
    }

    /// Closes the owed occurrences up to and including `last` as missed.
    pub(super) fn miss(&self, record: &mut Record, last: Millis) -> Unattempted {
        let is_paused = false;
        self.skip(record, last, is_paused)
    }

    /// Makes an occurrence the current one, and counts the owed ones before it as missed.
    pub(super) fn open(&self, record: &mut Record, scheduled: Millis) -> Unattempted {
        // This occurrence makes up for them, unless it fails too.
        let failing_since = record.failing_since;
        let counts = self.miss(record, scheduled.saturating_sub(1));
        record.failing_since = failing_since;
        let run = Entry { occurrence: Some(self.occurrence_name(scheduled)), ..Entry::default() };
        record.current =
            Some(Current { scheduled, attempts: 0, refunds: 0, retry_at: Some(0), run });
        // The status shows the first schedule, which must not remain one that was withdrawn.
        if let Some(at) = self.position(record) {
            record.schedules[..=at].rotate_right(1);
        }
        self.update_next(record);
        counts
    }

    /// Marks the requested attempt as running, or else counts one of the current occurrence.
    pub(super) fn begin(record: &mut Record, start: impl FnOnce(Option<String>) -> Entry) {
        if let Some(requested) = record.running_request() {
            let run = &mut requested.run;
            *run = Entry { attempt: run.attempt, ..start(run.occurrence.clone()) };
        } else if let Some(current) = &mut record.current {
            current.attempts = current.attempts.saturating_add(1);
            current.retry_at = None;
            current.run =
                Entry { attempt: current.attempts, ..start(current.run.occurrence.clone()) };
        }
    }

    /// Applies [`Step::Recover`](super::plan::Step::Recover).
    ///
    /// This backs off even if no attempt is left, because the replica that lost the lock may have
    /// finished the work and still be writing its marker.
    pub(super) fn recover(&self, record: &mut Record, now: Millis) {
        let attempts = record.current.as_ref().map_or(0, |current| current.attempts);
        record.interrupt(now, self.backoff(attempts));
    }

    /// Records how the running attempt ended. Returns `true` if that fails the occurrence.
    pub(super) fn end(&self, record: &mut Record, ending: &Ending, now: Millis) -> bool {
        let has_given_up = matches!(ending, Ending::Final(_));
        if let Some(requested) = record.running_request() {
            let occurrence = requested.run.occurrence.clone();
            Self::end_request(record, ending, now);

            // The occurrence of a requested retry may have attempts of its own left.
            let current = record.current.as_ref();
            let is_final =
                has_given_up && current.is_some_and(|it| it.run.occurrence == occurrence);
            if is_final {
                self.give_up(record);
            }
            return is_final;
        }

        let Some(current) = &mut record.current else { return false };
        ending.apply(&mut current.run, now);

        // Decide when a retry may start, and whether this attempt counts towards the limit.
        current.retry_at = Some(now);
        match ending {
            Ending::Failed(_) => {
                current.retry_at = Some(now.saturating_add(self.backoff(current.attempts)));
            }
            // A deployment should not use up the attempts, but a limit of one is a promise.
            Ending::Stopped(_) if self.policy.attempts > 1 && current.refunds < MAX_REFUNDS => {
                current.attempts = current.attempts.saturating_sub(1);
                current.refunds += 1;
            }
            Ending::NotStarted => current.attempts = current.attempts.saturating_sub(1),
            Ending::Succeeded | Ending::Final(_) | Ending::Stopped(_) => {}
        }

        let run = current.run.clone();
        let is_final = has_given_up || current.attempts >= self.policy.attempts;
        record.log(run);

        if matches!(ending, Ending::Succeeded) {
            self.update_next(record);
            return false;
        }
        if is_final {
            self.give_up(record);
        }
        is_final
    }

    /// Records how a requested attempt ended. Only a success changes what else is owed.
    fn end_request(record: &mut Record, ending: &Ending, now: Millis) {
        let Some(requested) = record.running_request() else { return };
        ending.apply(&mut requested.run, now);
        let run = requested.run.clone();
        if !record.has_succeeded(run.occurrence.as_deref().unwrap_or_default()) {
            record.log(run);
        }
    }

    /// Closes the current occurrence as failed.
    pub(super) fn give_up(&self, record: &mut Record) {
        record.give_up();
        self.update_next(record);
    }
}
