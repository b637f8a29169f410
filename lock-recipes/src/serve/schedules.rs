//! The rules for a job that has more than one schedule, during a rollout or for good.
//!
//! A replica cannot tell whether another schedule is still served, so the
//! replicas of each schedule speak for it: they keep the record's `next` at the earliest of
//! their times, and count their own occurrences that another schedule has passed over.

use std::time::Duration;

use super::plan::{Now, Plan, Unattempted};
use crate::control::Control;
use crate::record::{Behind, Gap, MAX_SCHEDULES, Millis, Record, Served};
use crate::schedule::Schedule;

/// How many gaps a record remembers. A replica sees each within a minute.
const MAX_GAPS: usize = 20;

/// How long after its `next` occurrence another schedule is taken to be no longer served.
const ABSENCE: Millis = 5_000;

/// How long replicas that start together may take to register their schedules.
const STARTUP: Millis = 60_000;

impl Plan {
    /// Returns the position of this schedule in the record's list.
    pub(super) fn position(&self, record: &Record) -> Option<usize> {
        record.schedules.iter().position(|served| served.schedule == self.name)
    }

    /// Returns the time up to which the record says that this schedule owes nothing.
    pub(super) fn known_since(&self, record: &Record) -> Option<Millis> {
        self.position(record).map(|at| record.schedules[at].since)
    }

    /// Makes this the record's latest schedule, which owes nothing up to `since`.
    pub(super) fn register(&self, record: &mut Record, since: Millis) {
        let late_after = self.late_after(record);
        record.schedules.retain(|served| served.schedule != self.name);
        record.schedules.insert(0, Served { schedule: self.name.clone(), since, late_after });
        record.schedules.truncate(MAX_SCHEDULES);
        self.update_next(record);
    }

    /// Returns the time up to which a record that was reset or started anew owes nothing.
    ///
    /// Another schedule may have registered first. Its catch-up must not hide what this one owes.
    pub(super) fn start_of(record: &Record) -> Millis {
        let earliest = record.schedules.iter().map(|served| served.since).min();
        earliest.map_or(record.written, |since| since.max(record.closed).min(record.written))
    }

    /// Returns an occurrence that was overdue when this schedule was new, and is not one of its
    /// own.
    fn owed_by_another(&self, record: &Record, began: Millis) -> Option<Millis> {
        let due = record.next.filter(|next| *next <= began && self.position(record).is_none())?;
        (self.at_or_before(due) != Some(due)).then_some(due)
    }

    /// Returns how long to wait before joining, because a replica of the old schedule may be about
    /// to run what it owes.
    pub(super) fn until_join(&self, record: &Record, began: Millis, now: Millis) -> Duration {
        let active = self.owed_by_another(record, began).map(|due| due.max(record.written));
        let wait = active.map(|time| time.saturating_add(ABSENCE).saturating_sub(now));
        // A longer wait would come from a clock that is ahead.
        Duration::from_millis(wait.filter(|wait| *wait <= 2 * ABSENCE).unwrap_or(0))
    }

    /// Registers a replica that `began` to serve a job that already has a schedule.
    ///
    /// A schedule reaches into the past only as far as the job was behind. A new one does so only
    /// if it has the overdue occurrence too. Otherwise, what the old one owes is missed.
    pub(super) fn join(
        &self,
        record: &mut Record,
        control: &Control,
        began: Millis,
    ) -> Unattempted {
        let overdue = record.next.filter(|next| *next <= began);
        let just_before = |time: Option<Millis>| time.map_or(began, |time| time.saturating_sub(1));
        let mut counts = Unattempted::default();
        let since = if let Some(known) = self.known_since(record) {
            let behind =
                record.behind.filter(|behind| behind.noticed.saturating_add(STARTUP) > began);
            just_before(behind.map(|behind| behind.since).or(overdue)).min(began).max(known)
        } else if let Some(due) = self.owed_by_another(record, began) {
            counts = self.abandon(record, control, due, began);
            began
        } else {
            just_before(overdue)
        };
        self.register(record, since);
        counts
    }

    /// Closes the occurrences of the schedule that has been overdue from `due` until `now`.
    fn abandon(
        &self,
        record: &mut Record,
        control: &Control,
        due: Millis,
        now: Millis,
    ) -> Unattempted {
        let plans = record.schedules.iter().filter_map(|served| {
            let schedule = Schedule::parse(&served.schedule)?;
            Some(Self { schedule, name: served.schedule.clone(), policy: self.policy })
        });
        let old = { plans }.find(|plan| plan.at_or_before(due) == Some(due));
        if let Some(old) = old {
            return old.skip(record, now, control.covers(due));
        }
        let mut counts = Unattempted::default();
        counts.add(1, control.covers(due));
        counts.record(record, due);
        counts
    }

    /// Notes that the job is behind, before this replica catches up and hides that from the others.
    pub(super) fn note_if_behind(record: &mut Record, now: Millis) {
        record.behind.take_if(|behind| behind.noticed.saturating_add(STARTUP) < now);
        let overdue = record.next.filter(|next| next.saturating_add(ABSENCE) < now);
        if let Some(since) = overdue.filter(|_| record.schedules.len() > 1) {
            record.behind.get_or_insert(Behind { since, noticed: now });
        }
    }

    /// Notes that this schedule closes everything up to `last`, for the others to account for.
    pub(super) fn leave_gap(&self, record: &mut Record, last: Millis, has_counted: bool) {
        if record.schedules.len() > 1 && record.closed < last {
            let counted = has_counted.then(|| self.name.clone());
            record.gaps.push(Gap { after: record.closed, last, counted });
            record.gaps.drain(..record.gaps.len().saturating_sub(MAX_GAPS));
            self.account_until(record, last);
        }
    }

    fn account_until(&self, record: &mut Record, time: Millis) {
        if let Some(at) = self.position(record) {
            record.schedules[at].since = record.schedules[at].since.max(time);
        }
    }

    /// Counts this schedule's occurrences that others have passed over.
    pub(super) fn passed_over(&self, record: &Record, control: &Control) -> Unattempted {
        let since = self.known_since(record).unwrap_or(Millis::MAX).max(self.before_start());
        let mut counts = Unattempted::default();
        for Gap { after, last, counted } in record.gaps.iter().filter(|gap| since < gap.last) {
            let from = Duration::from_millis(since.max(*after));
            let to = Duration::from_millis(*last);
            let count = match counted.as_deref().and_then(Schedule::parse) {
                Some(other) => {
                    let shared = other.count(from, to);
                    other.or(self.schedule.clone()).count(from, to).saturating_sub(shared)
                }
                None => self.schedule.count(from, to),
            };
            counts.add(count, control.covers(*last));
        }
        counts
    }

    /// Returns how long it is until the record's `next` has to be replaced by this schedule's.
    pub(super) fn until_correction(record: &Record, own: Millis, now: Now) -> Duration {
        match record.next.unwrap_or(Millis::MAX) {
            next if next == own => Duration::MAX,
            next if next > own => Duration::ZERO,
            next => Duration::from_millis(next.saturating_add(ABSENCE).saturating_sub(now.due)),
        }
    }

    /// Applies [`Step::Correct`](super::plan::Step::Correct).
    pub(super) fn correct(&self, record: &mut Record, control: &Control, now: Now) -> Unattempted {
        let counts = self.passed_over(record, control);
        if let Some(last) = record.gaps.last().map(|gap| gap.last) {
            counts.record(record, last);
            self.account_until(record, last);
        }
        match self.known_since(record) {
            Some(since) if record.next.is_some_and(|next| next < now.due) => {
                self.register(record, since);
            }
            _ => self.update_next(record),
        }
        counts
    }
}
