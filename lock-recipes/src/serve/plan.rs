//! The rules that decide what a served job does next, as pure functions of its record and the time.

use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::control::Control;
use crate::record::{Current, Entry, Millis, RECORD_TTL, Record, millis};
use crate::schedule::Schedule;
use crate::stored::truncated;

/// The longest that a replica which lost the lock can hold up later occurrences, so that it can
/// still write its marker.
const LATE_MARKER_LIMIT: Duration = Duration::from_secs(10);

/// How many bytes of a schedule's description are stored. Any single cron expression fits.
const MAX_NAME: usize = 600;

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
    /// How late any attempt may start, not counting its backoff. Beyond that, a missing marker
    /// proves nothing.
    pub(crate) window: Duration,
    /// How late the first attempt may start. At most `window`.
    pub(crate) start_within: Duration,
    /// How late any attempt may start if its occurrence is still the latest. This is `None` if the
    /// user has set one of the other two limits.
    pub(crate) late_window: Option<Duration>,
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
    /// Nothing, for this long or until the pause that holds back an attempt is ended.
    Hold(Duration),
    /// Bring the record into line with this replica's schedule.
    Correct,
    /// Carry out an operator's request.
    Request,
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
    /// Count the owed occurrences up to this time as paused.
    Skip(Millis),
}

/// The numbers of occurrences that a step has closed without an attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Unattempted {
    pub(super) missed: u64,
    pub(super) paused: u64,
}

impl Unattempted {
    pub(super) fn add(&mut self, count: u64, is_paused: bool) {
        let sum = if is_paused { &mut self.paused } else { &mut self.missed };
        *sum = sum.saturating_add(count);
    }

    /// Adds these to the record. If any was missed, the job is overdue from the time `since`.
    pub(super) fn record(self, record: &mut Record, since: Millis) {
        record.missed = record.missed.saturating_add(self.missed);
        record.paused = record.paused.saturating_add(self.paused);
        let success = record.last_success.as_ref().and_then(|run| run.ended);
        if self.missed > 0 && (record.closed < since || success < Some(since)) {
            record.failing_since.get_or_insert(since);
        }
    }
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
    pub(super) fn new(schedule: Schedule, policy: Policy) -> Self {
        let mut name = schedule.to_string();
        if name.len() > MAX_NAME {
            let [a, b, c, d, ..]: [u8; 32] = Sha256::digest(&name).into();
            name =
                format!("{} #{:08x}", truncated(name, MAX_NAME), u32::from_be_bytes([a, b, c, d]));
        }
        Self { schedule, name, policy }
    }

    /// Returns the latest time that the record has dealt with.
    pub(super) fn reached(&self, record: &Record) -> Millis {
        let current = record.current.as_ref().map_or(0, |current| current.scheduled);
        record.closed.max(self.known_since(record).unwrap_or(0)).max(current)
    }

    /// Returns the time after which occurrences are owed and have not been started.
    pub(super) fn floor(&self, record: &Record) -> Millis {
        self.reached(record).max(self.before_start())
    }

    pub(super) fn before_start(&self) -> Millis {
        self.policy.starting_at.unwrap_or(0).saturating_sub(1)
    }

    pub(super) fn update_next(&self, record: &mut Record) {
        record.next = self.after(self.floor(record));
    }

    pub(super) fn after(&self, time: Millis) -> Option<Millis> {
        self.schedule.time_after(Duration::from_millis(time)).map(millis)
    }

    pub(super) fn at_or_before(&self, time: Millis) -> Option<Millis> {
        self.schedule.time_at_or_before(Duration::from_millis(time)).map(millis)
    }

    /// Counts the occurrences after `after`, up to and including `last`.
    pub(super) fn count(&self, after: Millis, last: Millis) -> u64 {
        self.schedule.count(Duration::from_millis(after), Duration::from_millis(last))
    }

    pub(super) fn occurrence_name(&self, time: Millis) -> String {
        self.schedule.occurrence(Duration::from_millis(time)).to_string()
    }

    /// Decides what to do next. A retry waits for `deference` beyond its backoff.
    pub(super) fn step(
        &self,
        record: &Record,
        control: &Control,
        deference: Duration,
        now: Now,
    ) -> Step {
        if record.running().is_some() {
            return Step::Recover;
        }
        if self.passed_over(record, control) != Unattempted::default() {
            return Step::Correct;
        }

        let next = self.after(self.floor(record)).unwrap_or(Millis::MAX);
        let until_next = Duration::from_millis(next.saturating_sub(now.due));
        let age = Duration::from_millis(now.shared.saturating_sub(record.written));
        let step = match &record.current {
            Some(current) => self.reconsider(record, current, until_next, deference, now),
            None if until_next.is_zero() => self.choose(record, next, control, now),
            None if age > RECORD_TTL / 2 => Step::Refresh,
            None => match Self::until_correction(record, next, now) {
                Duration::ZERO => Step::Correct,
                wait => Step::Wait(wait.min(until_next)),
            },
        };

        // A pause holds back attempts, and the decision is made again when it ends.
        let Some(pause) = control.pause(now.shared) else { return step };
        let pause_left = Duration::from_millis(pause.end().saturating_sub(now.shared));
        match step {
            Step::Retry if !until_next.is_zero() => Step::Hold(pause_left.min(until_next)),
            Step::Retry | Step::Start(_) => Step::Hold(pause_left),
            Step::Wait(wait) => Step::Wait(wait.min(pause_left)),
            step => step,
        }
    }

    /// Decides about an occurrence whose last attempt did not succeed.
    fn reconsider(
        &self,
        record: &Record,
        current: &Current,
        until_next: Duration,
        deference: Duration,
        now: Now,
    ) -> Step {
        let until_superseded = match self.policy.catch_up {
            CatchUp::Latest => until_next.max(self.time_for_late_marker(&current.run, now)),
            CatchUp::All => Duration::MAX,
        };

        // The cap limits the damage from a `retry_at` that was computed with a wrong clock.
        let latest = now.shared.saturating_add(millis(2 * self.policy.max_backoff));
        let retry_at = current.retry_at.filter(|at| *at <= latest).unwrap_or(0);
        let until = |time: Millis| Duration::from_millis(time.saturating_sub(now.shared));

        // Any marker was written after this, and outlasts the window and the backoff.
        let unfinished_at =
            if current.run.has_crashed() { current.run.started } else { current.run.ended };
        let unfinished_at = unfinished_at.unwrap_or(current.scheduled);
        let too_late = unfinished_at.saturating_add(millis(self.retry_window(current.attempts)));
        let too_late = too_late.max(self.last_late_start(record, current.scheduled));

        if until_superseded.is_zero() {
            return Step::GiveUp;
        } else if retry_at > now.shared {
            return Step::Wait(until(retry_at).min(until_superseded));
        } else if current.attempts >= self.policy.attempts || now.shared > too_late {
            return Step::GiveUp;
        }

        // A replica that is alone must not lose the retry by waiting for others.
        let time_left = until_superseded.min(until(too_late));
        let retry_span = millis(time_left).saturating_add(now.shared - retry_at);
        let deferred_by = millis(deference).min(retry_span / 2);
        match until(retry_at.saturating_add(deferred_by)) {
            Duration::ZERO => Step::Retry,
            wait => Step::Wait(wait),
        }
    }

    /// Returns how long after this many attempts the next one may still start.
    pub(super) fn retry_window(&self, attempts: u32) -> Duration {
        self.policy.window.saturating_add(Duration::from_millis(self.backoff(attempts)))
    }

    /// Returns the head start that other replicas get after one has failed.
    pub(super) fn deference(&self) -> Duration {
        (self.policy.min_backoff / 10)
            .clamp(Duration::from_millis(500), Duration::from_millis(2_500))
    }

    /// Returns how much longer a replica that lost the lock has to write its marker.
    pub(super) fn time_for_late_marker(&self, run: &Entry, now: Now) -> Duration {
        let noticed = run.ended.filter(|_| run.has_crashed());
        let since = noticed.map_or(Millis::MAX, |at| at.abs_diff(now.shared));
        self.policy.min_backoff.min(LATE_MARKER_LIMIT).saturating_sub(Duration::from_millis(since))
    }

    /// Chooses among the occurrences that are due, of which `first` is the earliest.
    fn choose(&self, record: &Record, first: Millis, control: &Control, now: Now) -> Step {
        let mut latest = self.at_or_before(now.due).unwrap_or(first).max(first);

        // If a pause covers one of them, deal with those before the pause first.
        let pause = control.pauses_from(first).find(|pause| {
            let paused = self.after(pause.since.max(first).saturating_sub(1));
            paused.is_some_and(|paused| paused < pause.end() && paused <= latest)
        });
        if let Some(pause) = pause {
            let owed_before =
                |time: Millis| self.at_or_before(time.checked_sub(1)?).filter(|at| *at >= first);
            let skip = Step::Skip(latest.min(pause.end() - 1));
            match (owed_before(pause.since), self.policy.catch_up) {
                (None, _) => return skip,
                (Some(owed), CatchUp::All) => latest = owed,
                // The pause has held back the last one before it too.
                (Some(owed), CatchUp::Latest) => return owed_before(owed).map_or(skip, Step::Miss),
            }
        }

        // An occurrence is missed once it is older than `start_within` or the window.
        let too_late = now.due.saturating_sub(millis(self.policy.start_within));
        let too_late = too_late.max(now.shared.saturating_sub(millis(self.policy.window)));
        let chosen = match self.policy.catch_up {
            CatchUp::Latest => latest,
            CatchUp::All => self.after(too_late).unwrap_or(latest).clamp(first, latest),
        };

        // The latest one has until the next is due, unless it may have fallen into a pause.
        let may_start_late = || {
            now.shared <= self.last_late_start(record, chosen) && control.knows_pauses_at(chosen)
        };
        if chosen > too_late || may_start_late() { Step::Start(chosen) } else { Step::Miss(latest) }
    }

    /// Returns the delay after this many attempts.
    pub(super) fn backoff(&self, attempts: u32) -> Millis {
        let factor = 2_u32.saturating_pow(attempts.saturating_sub(1));
        millis(self.policy.min_backoff.saturating_mul(factor).min(self.policy.max_backoff))
    }
}
