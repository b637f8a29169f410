//! The attempts that have ended, and the counts and the deadline that follow from them.
//!
//! Every success goes through [`Record::count_success`], whether it was scheduled, requested, run
//! by hand or restored from a replica's memory. That keeps the three in agreement.

use super::{Entry, Millis, Record};
use crate::control::unscheduled_time;
use crate::stored::truncated;

/// How many bytes of an error message or a runner's name the history keeps.
const MAX_HISTORY_TEXT: usize = 200;

/// How many attempts the history has.
const MAX_HISTORY: usize = 20;

/// How many failed occurrences can be retried after their attempts have left the history.
const MAX_FAILURES: usize = 20;

/// Whether this is the default name of a scheduled occurrence.
fn is_time(name: &str) -> bool {
    humantime::parse_rfc3339(name).is_ok()
}

fn keep_last(entries: &mut Vec<Entry>, count: usize) {
    entries.drain(..entries.len().saturating_sub(count));
}

impl Record {
    /// Completes a stored record that has no list of failures, because a release before 2026-12-30
    /// wrote it. The release of 2026-12-26 kept no history either.
    pub(super) fn complete_history(&mut self) {
        if let Some(last) = self.last.clone() {
            self.add_to_history(last);
        }
        for run in self.history.iter().filter(|run| run.is_success()) {
            self.failures.retain(|failure| failure.occurrence != run.occurrence);
        }
    }

    /// Notes that the running attempt has lost the lock. Unless it was requested, it may be retried
    /// after `backoff`.
    pub(crate) fn interrupt(&mut self, now: Millis, backoff: Millis) {
        let run = if let Some(requested) = self.running_request() {
            &mut requested.run
        } else if let Some(current) = &mut self.current {
            current.retry_at = Some(now.saturating_add(backoff));
            &mut current.run
        } else {
            return;
        };
        run.end_in_crash(now);
        let run = run.clone();
        self.log(run);
    }

    /// Notes a run that has just ended.
    pub(crate) fn log(&mut self, run: Entry) {
        if run.is_success() {
            self.count_success(&run);
            self.last_success = Some(run.clone());
            self.failing_since = None;
        }
        self.add_to_history(run.clone());
        self.last = Some(run);
    }

    fn add_to_history(&mut self, mut run: Entry) {
        let shorten = |text: Option<String>| text.map(|text| truncated(text, MAX_HISTORY_TEXT));
        run.runner = shorten(run.runner);
        run.error = shorten(run.error);
        // An attempt that seemed to have crashed can turn out to have succeeded.
        self.history.retain(|other| !other.is_same_attempt(&run));
        self.history.push(run);
        keep_last(&mut self.history, MAX_HISTORY);
    }

    /// Counts the current occurrence as failed.
    pub(crate) fn give_up(&mut self) {
        let Some(current) = self.current.take() else { return };
        self.closed = self.closed.max(current.scheduled);
        self.failed = self.failed.saturating_add(1);
        if !self.has_succeeded_since(&current.run) {
            self.failing_since.get_or_insert(current.scheduled);
        }
        self.failures.push(Entry { runner: None, error: None, ..current.run });
        keep_last(&mut self.failures, MAX_FAILURES);
    }

    /// Counts the occurrence of `run` as succeeded, if it is the current one or is counted as
    /// failed. Call this before adding the run to the history.
    fn count_success(&mut self, run: &Entry) {
        let Some(name) = run.occurrence.as_deref() else { return };
        if self.is_current(name) {
            // If another attempt is running, the occurrence is counted when that one ends.
            let Some(current) = self.current.take_if(|one| one.retry_at.is_some()) else { return };
            self.closed = self.closed.max(current.scheduled);
        } else if self.is_counted_as_failed(name) || self.retries_unlisted_failure(run, name) {
            self.failures.retain(|failure| !failure.is_for(name));
            self.failed = self.failed.saturating_sub(1);
        } else {
            return;
        }
        self.succeeded = self.succeeded.saturating_add(1);
    }

    fn is_current(&self, name: &str) -> bool {
        self.current.as_ref().is_some_and(|current| current.run.is_for(name))
    }

    fn is_listed_as_failed(&self, name: &str) -> bool {
        self.failures.iter().any(|failure| failure.is_for(name))
    }

    fn has_unlisted_failures(&self) -> bool {
        self.failed > self.failures.len() as u64
    }

    /// Whether `run` is the requested retry of a scheduled occurrence that the record no longer
    /// lists. Later failures can push it out while the request is waiting.
    fn retries_unlisted_failure(&self, run: &Entry, name: &str) -> bool {
        self.requested.as_ref().is_some_and(|one| one.run.is_same_attempt(run))
            && unscheduled_time(name).is_none()
            && self.attempts_of(name).next().is_none()
            && self.has_unlisted_failures()
    }

    fn is_counted_as_failed(&self, name: &str) -> bool {
        // Records that were stored by releases before 2026-12-30 count a failure without listing
        // it, so the history has to tell.
        let has_unlisted = self.has_unlisted_failures();
        let is_retried = self.requested.as_ref().is_some_and(|one| one.run.is_for(name));
        let is_scheduled = is_time(name) || is_retried && unscheduled_time(name).is_none();
        self.is_listed_as_failed(name) || has_unlisted && is_scheduled && self.has_only_failed(name)
    }

    /// Copies the successes that `other` has for occurrences which have only failed here, and
    /// returns whether there were any. That happens when a replica is cut off as its work ends, or
    /// when the store has lost changes.
    pub(crate) fn restore_successes(&mut self, other: &Self) -> bool {
        let mut has_changed = false;
        for run in other.history.iter().filter(|run| run.is_success()) {
            let Some(name) = run.occurrence.as_deref() else { continue };
            let last_attempt = self.history.iter().rposition(|one| one.is_for(name));
            let Some(last_attempt) = last_attempt else { continue };
            if self.has_succeeded(name) {
                continue;
            }

            self.count_success(run);
            match self.history.iter_mut().find(|one| one.is_same_attempt(run)) {
                Some(same) => same.clone_from(run),
                None => self.history.insert(last_attempt + 1, run.clone()),
            }
            if let Some(same) = self.last.as_mut().filter(|one| one.is_same_attempt(run)) {
                same.clone_from(run);
            }

            if !self.has_succeeded_since(run) {
                self.last_success = Some(run.clone());
                let last_miss = (self.missed > other.missed).then_some(self.closed);
                self.failing_since = self.first_failure_after(run).or(last_miss);
            }
            has_changed = true;
        }

        keep_last(&mut self.history, MAX_HISTORY);
        has_changed
    }

    /// Returns when the first attempt began that followed a success and is counted as a failure.
    fn first_failure_after(&self, success: &Entry) -> Option<Millis> {
        let mut later = self.history.iter().filter(|run| run.started > success.started);
        let is_counted = |name: &str| self.is_counted_as_failed(name) && !self.is_current(name);
        later.find(|run| run.occurrence.as_deref().is_some_and(is_counted))?.started
    }

    /// Returns the attempts of an occurrence that the record has, with the latest last.
    pub(crate) fn attempts_of(&self, name: &str) -> impl DoubleEndedIterator<Item = &Entry> {
        self.failures.iter().chain(&self.history).filter(move |run| run.is_for(name))
    }

    pub(crate) fn has_succeeded(&self, name: &str) -> bool {
        self.attempts_of(name).any(Entry::is_success)
    }

    /// Whether the record has attempts of an occurrence, none of which succeeded.
    pub(crate) fn has_only_failed(&self, name: &str) -> bool {
        self.attempts_of(name).next().is_some() && !self.has_succeeded(name)
    }

    /// Whether any run has started after this attempt, and succeeded.
    pub(crate) fn has_succeeded_since(&self, run: &Entry) -> bool {
        let success = self.last_success.as_ref();
        success.is_some_and(|success| run.started.is_some() && success.started > run.started)
    }

    /// Returns the occurrence that a retry is for if the operator names none: the last scheduled
    /// one or, if that has succeeded, a requested run that has failed since.
    pub(crate) fn latest_failure(&self) -> Option<&str> {
        let names = || self.history.iter().rev().filter_map(|run| run.occurrence.as_deref());
        // The history is in the order of the attempts, which may be retries of older occurrences.
        let known = self.failures.iter().filter_map(|run| run.occurrence.as_deref()).chain(names());
        let times = known.filter_map(|name| Some((humantime::parse_rfc3339(name).ok()?, name)));
        // A run by hand can have any name, but so can the occurrences of `Schedule::named_by`.
        let unresolved = self.failures.last().filter(|_| self.failing_since.is_some());
        let scheduled = (names().find(|name| self.is_current(name)))
            .or_else(|| Some(times.max()?.1))
            .or_else(|| unresolved?.occurrence.as_deref())
            .or_else(|| names().find(|name| unscheduled_time(name).is_none()));
        let requested = names().next().filter(|name| unscheduled_time(name).is_some());
        scheduled.into_iter().chain(requested).find(|name| !self.has_succeeded(name))
    }

    /// Returns the scheduled occurrences that are known to have failed, with the latest first.
    pub(crate) fn failed_occurrences(&self) -> Vec<&str> {
        let mut names = Vec::new();
        let runs = self.failures.iter().chain(&self.history).rev();
        for name in runs.filter_map(|run| run.occurrence.as_deref()) {
            let has_failed = self.is_current(name) || self.is_counted_as_failed(name);
            if has_failed && !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }
}
