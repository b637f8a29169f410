//! The rules for serving a job, as pure functions of its record and the time.

use std::time::Duration;

use lock_core::observe::RunOutcome;

use crate::record::{Current, Entry, Millis, RECORD_TTL, Record, Served, millis};
use crate::schedule::Schedule;

/// How many schedules a record remembers. Several are in use during a rollout or a rollback.
const MAX_SCHEDULES: usize = 4;

/// How many attempts of an occurrence can be stopped by a shutdown without counting. The limit is
/// for work that itself causes the shutdown.
const MAX_REFUNDS: u32 = 10;

/// Which occurrences [`Job::serve`](crate::Job::serve) runs when several are due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum CatchUp {
    /// Runs only the latest one, and counts the others as missed. A new occurrence also ends the
    /// retries of the previous one.
    #[default]
    Latest,
    /// Runs each one in order, including its retries.
    All,
}

/// The settings that only `serve` uses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    pub(crate) attempts: u32,
    pub(crate) min_backoff: Duration,
    pub(crate) max_backoff: Duration,
    pub(crate) catch_up: CatchUp,
    /// How late any attempt may start. Beyond that, a missing marker proves nothing.
    pub(crate) window: Duration,
    /// How late the first attempt may start. At most `window`.
    pub(crate) start_within: Duration,
    pub(crate) starting_at: Option<Millis>,
}

/// The current time, by two standards.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    /// The store's time if it has a clock, since all replicas agree on that.
    pub(super) shared: Millis,
    /// The earlier of the store's time and this replica's, so that one clock that is ahead cannot
    /// start a run early.
    pub(super) due: Millis,
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Nothing, for this long.
    Wait(Duration),
    /// Write the record again, so that it does not expire.
    Refresh,
    /// An attempt is recorded as running. For the lock's holder, that means it was interrupted.
    Recover,
    /// Stop attempting the current occurrence.
    GiveUp,
    /// Attempt the current occurrence again.
    Retry,
    /// Attempt this occurrence, and count the owed ones before it as missed.
    Start(Millis),
    /// Count the owed occurrences up to this one as missed.
    Miss(Millis),
}

/// How an attempt ended, as far as its own replica knows.
#[derive(Debug)]
pub(super) enum Ending {
    Succeeded,
    Failed(String),
    /// Stopped by a shutdown, with this error.
    Stopped(String),
    /// A shutdown came before the work could start.
    NotStarted,
}

/// A job's schedule and settings.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) schedule: Schedule,
    /// The schedule's name in the record.
    pub(super) name: String,
    pub(super) policy: Policy,
}

impl Plan {
    /// Returns the position of this schedule in the record's list.
    pub(super) fn position(&self, record: &Record) -> Option<usize> {
        record.schedules.iter().position(|served| served.schedule == self.name)
    }

    /// Makes this the record's latest schedule, which owes nothing up to `since`.
    pub(super) fn register(&self, record: &mut Record, since: Millis) {
        record.schedules.retain(|served| served.schedule != self.name);
        record.schedules.insert(0, Served { schedule: self.name.clone(), since });
        record.schedules.truncate(MAX_SCHEDULES);
        self.update_next(record);
    }

    /// Returns the latest time that the record has dealt with.
    pub(super) fn reached(&self, record: &Record) -> Millis {
        let since = self.position(record).map_or(0, |at| record.schedules[at].since);
        let current = record.current.as_ref().map_or(0, |current| current.scheduled);
        record.settled.max(since).max(current)
    }

    /// Returns the time after which occurrences are owed and have not been started.
    fn floor(&self, record: &Record) -> Millis {
        self.reached(record).max(self.policy.starting_at.unwrap_or(0).saturating_sub(1))
    }

    fn update_next(&self, record: &mut Record) {
        record.next = self.after(self.floor(record));
    }

    pub(super) fn after(&self, time: Millis) -> Option<Millis> {
        self.schedule.time_after(Duration::from_millis(time)).map(millis)
    }

    pub(super) fn at_or_before(&self, time: Millis) -> Option<Millis> {
        self.schedule.time_at_or_before(Duration::from_millis(time)).map(millis)
    }

    pub(super) fn step(&self, record: &Record, now: Now) -> Step {
        let next = self.after(self.floor(record)).unwrap_or(Millis::MAX);
        let until_next = Duration::from_millis(next.saturating_sub(now.due));
        let Some(current) = &record.current else {
            let age = Duration::from_millis(now.shared.saturating_sub(record.written));
            return match until_next {
                Duration::ZERO => self.choose(next, now),
                _ if age > RECORD_TTL / 2 => Step::Refresh,
                _ => Step::Wait(until_next),
            };
        };
        let Some(retry_at) = current.retry_at else { return Step::Recover };
        let until_superseded = match self.policy.catch_up {
            CatchUp::Latest => until_next.max(self.time_for_late_marker(current, now)),
            CatchUp::All => Duration::MAX,
        };
        // The cap limits the damage from a `retry_at` that was computed with a wrong clock.
        let backoff = Duration::from_millis(retry_at.saturating_sub(now.shared));
        let is_backing_off = !backoff.is_zero() && backoff <= 2 * self.policy.max_backoff;
        let age = Duration::from_millis(now.shared.saturating_sub(current.scheduled));
        if until_superseded.is_zero() {
            Step::GiveUp
        } else if is_backing_off {
            Step::Wait(backoff.min(until_superseded))
        } else if current.attempts >= self.policy.attempts || age > self.policy.window {
            Step::GiveUp
        } else {
            Step::Retry
        }
    }

    /// Returns how much longer a replica that lost the lock has to write its marker.
    fn time_for_late_marker(&self, current: &Current, now: Now) -> Duration {
        let was_interrupted =
            current.run.outcome.as_deref() == Some(RunOutcome::Interrupted.name());
        // A replica that shut down has recorded its own end, with no backoff.
        let noticed =
            current.run.ended.filter(|at| was_interrupted && Some(*at) < current.retry_at);
        let since = noticed.map_or(Millis::MAX, |at| at.abs_diff(now.shared));
        self.policy.min_backoff.saturating_sub(Duration::from_millis(since))
    }

    /// Chooses among the occurrences that are due, of which `first` is the earliest.
    fn choose(&self, first: Millis, now: Now) -> Step {
        let latest = self.at_or_before(now.due).unwrap_or(first).max(first);
        let too_late = now.due.saturating_sub(millis(self.policy.start_within));
        let too_late = too_late.max(now.shared.saturating_sub(millis(self.policy.window)));
        let chosen = match self.policy.catch_up {
            CatchUp::Latest => latest,
            CatchUp::All => self.after(too_late).unwrap_or(latest).clamp(first, latest),
        };
        if chosen > too_late { Step::Start(chosen) } else { Step::Miss(latest) }
    }

    /// Counts the owed occurrences up to and including `last` as missed, and returns how many.
    fn skip(&self, record: &mut Record, last: Millis) -> u64 {
        let floor = Duration::from_millis(self.floor(record));
        let count = self.schedule.count(floor, Duration::from_millis(last));
        record.missed = record.missed.saturating_add(count);
        record.settled = record.settled.max(last);
        count
    }

    /// Applies [`Step::Miss`], and returns the number of missed occurrences.
    pub(super) fn miss(&self, record: &mut Record, last: Millis) -> u64 {
        record.failing_since = record.failing_since.or(self.after(self.floor(record)));
        let count = self.skip(record, last);
        self.update_next(record);
        count
    }

    /// Makes an occurrence the current one, and returns the number of missed ones before it.
    pub(super) fn open(&self, record: &mut Record, scheduled: Millis, name: String) -> u64 {
        let count = self.skip(record, scheduled.saturating_sub(1));
        let run = Entry { occurrence: Some(name), ..Entry::default() };
        record.current =
            Some(Current { scheduled, attempts: 0, refunds: 0, retry_at: Some(0), run });
        self.update_next(record);
        count
    }

    /// Counts an attempt of the current occurrence, and marks it as running.
    pub(super) fn begin(record: &mut Record, run: Entry) {
        if let Some(current) = &mut record.current {
            (current.attempts, current.retry_at) = (current.attempts.saturating_add(1), None);
            current.run = Entry { attempt: current.attempts, ..run };
        }
    }

    /// Applies [`Step::Recover`].
    ///
    /// This backs off even if no attempt is left, because the replica that lost the lock may have
    /// finished the work and still be writing its marker.
    pub(super) fn recover(&self, record: &mut Record, now: Millis) {
        let Some(current) = &mut record.current else { return };
        current.interrupt(now, self.backoff(current.attempts));
        record.last = Some(current.run.clone());
    }

    /// Records how the running attempt ended. Returns `true` if that fails the occurrence.
    pub(super) fn end(&self, record: &mut Record, ending: Ending, now: Millis) -> bool {
        let Some(current) = &mut record.current else { return false };
        match ending {
            Ending::Succeeded => {
                self.succeed(record, now);
                return false;
            }
            Ending::Failed(error) => {
                current.run.end(RunOutcome::Failed, Some(error), now);
                current.retry_at = Some(now.saturating_add(self.backoff(current.attempts)));
            }
            Ending::Stopped(error) => {
                let error = format!("the replica shut down: {error}");
                current.run.end(RunOutcome::Interrupted, Some(error), now);
                current.retry_at = Some(now);
                // A deployment should not use up the attempts, but a limit of one is a promise.
                if self.policy.attempts > 1 && current.refunds < MAX_REFUNDS {
                    current.attempts = current.attempts.saturating_sub(1);
                    current.refunds += 1;
                }
            }
            Ending::NotStarted => {
                current.run.end(RunOutcome::Interrupted, Some("the replica shut down".into()), now);
                (current.attempts, current.retry_at) =
                    (current.attempts.saturating_sub(1), Some(now));
            }
        }
        let is_final = current.attempts >= self.policy.attempts;
        record.last = Some(current.run.clone());
        if is_final {
            self.give_up(record);
        }
        is_final
    }

    /// Settles the current occurrence as succeeded.
    pub(super) fn succeed(&self, record: &mut Record, now: Millis) {
        let Some(Current { mut run, .. }) = self.settle(record) else { return };
        run.end(RunOutcome::Succeeded, None, now);
        record.succeeded = record.succeeded.saturating_add(1);
        record.log(run);
    }

    /// Settles the current occurrence as failed.
    pub(super) fn give_up(&self, record: &mut Record) {
        let Some(current) = self.settle(record) else { return };
        record.failed = record.failed.saturating_add(1);
        record.failing_since.get_or_insert(current.scheduled);
    }

    fn settle(&self, record: &mut Record) -> Option<Current> {
        let current = record.current.take()?;
        record.settled = record.settled.max(current.scheduled);
        self.update_next(record);
        Some(current)
    }

    /// Returns the delay after this many attempts.
    fn backoff(&self, attempts: u32) -> Millis {
        let factor = 2_u32.saturating_pow(attempts.saturating_sub(1));
        millis(self.policy.min_backoff.saturating_mul(factor).min(self.policy.max_backoff))
    }
}
