//! How a replica learns of pauses and requests, and takes a request up.

use std::time::Duration;

use lock_core::clock::Moment;
use lock_core::observe::RecipeEvent;
use lock_core::{Error, Result};

use super::{MINUTE, Server, View};
use crate::control::{Control, Request, unscheduled_time};
use crate::record::{Entry, Millis, Requested, unix_millis};

/// How often a replica that accepts requests looks for one.
const LISTEN_INTERVAL: Duration = Duration::from_secs(5);

/// How often it does so while it may not read them.
const DENIED_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// How many occurrences are searched for one with a name that is not a time.
const MAX_SEARCH: usize = 10_000;

/// What a replica knows of the job's pauses and requests.
#[derive(Default)]
pub(super) struct Inbox {
    pub(super) control: Control,
    /// When it was last read, or `None` if it may have changed since.
    read_at: Option<Moment>,
    /// When the current request was first seen.
    requested_at: Moment,
    is_unreadable: bool,
    /// Until when a failure to read it is put down to a passing cause, such as a rotated password.
    patient_until: Option<Moment>,
    was_readable: bool,
}

impl Inbox {
    /// Makes the next cycle read it again. Operators announce a change by rewriting the record.
    pub(super) fn invalidate(&mut self) {
        self.read_at = self.read_at.filter(|_| self.is_unreadable);
    }
}

impl Server<'_> {
    /// Reads the pauses and requests, and returns whether they have changed.
    ///
    /// If that is not allowed, as under an ACL that predates the key, the last known state stays.
    pub(super) async fn read_control(&mut self) -> Result<bool> {
        let (result, now) = (self.job.read_control().await, self.job.locks.clock().now());
        let control = match result {
            Err(error) if error.is_unavailable() => return Err(error),
            // The job may have been paused just now.
            Err(error)
                if self.inbox.was_readable
                    && now < *self.inbox.patient_until.get_or_insert(now.after(MINUTE)) =>
            {
                return Err(error);
            }
            Err(error) => {
                self.inbox.read_at = Some(now);
                if !std::mem::replace(&mut self.inbox.is_unreadable, true) {
                    let message = format!(
                        "the job cannot be paused or run on request until this replica can read the \
                         key `{}`",
                        self.job.control_key()
                    );
                    let error = Error::new(error.kind(), message).with_source(error);
                    self.report(RecipeEvent::Retrying(error));
                }
                return Ok(false);
            }
            Ok(control) => control,
        };
        let old = std::mem::take(&mut self.inbox);
        let is_same_request = old.control.request == control.request;
        let (has_changed, requested_at) =
            (old.control != control, if is_same_request { old.requested_at } else { now });
        self.inbox = Inbox {
            control,
            read_at: Some(now),
            requested_at,
            was_readable: true,
            ..Inbox::default()
        };
        Ok(has_changed)
    }

    /// Reads them if they may have changed. A replica that is idle and does not listen never has to.
    pub(super) async fn refresh_control(&mut self, is_idle: bool) -> Result<()> {
        let now = self.job.locks.clock().now();
        let max_age = match self.inbox.is_unreadable {
            true => DENIED_INTERVAL,
            false if self.job.accepts_requests => LISTEN_INTERVAL,
            false => MINUTE,
        };
        let polls = self.job.accepts_requests || !is_idle;
        if self.inbox.read_at.is_none_or(|at| polls && now.since(at) >= max_age) {
            self.read_control().await?;
        }
        Ok(())
    }

    /// Waits for this long, or until a replica that listens finds a change.
    pub(super) async fn idle(&mut self, time: Duration) {
        let clock = self.job.locks.clock();
        let end = clock.now().after(time);
        while self.job.accepts_requests && !self.inbox.is_unreadable {
            let Some(at) = self.inbox.read_at.map(|at| at.after(LISTEN_INTERVAL)) else { break };
            // A cycle that has failed leaves an old time, and must not be repeated at once.
            if at >= end || at <= clock.now() {
                break;
            }
            clock.sleep_until(at).await;
            if !matches!(self.read_control().await, Ok(false)) {
                return;
            }
        }
        clock.sleep_until(end).await;
    }

    /// Returns how long this replica waits before it takes up the request, if there is one.
    pub(super) fn until_request(&self, view: &View) -> Option<Duration> {
        let (request, now) = (self.inbox.control.request.as_ref()?, self.now(view));
        if !self.job.accepts_requests || !request.is_pending(&view.record, now.shared) {
            return None;
        }
        // Every other replica gets the chance to see it first.
        let has_failed = self.attempted.is_some();
        let deference =
            if has_failed { LISTEN_INTERVAL + self.plan.deference() } else { Duration::ZERO };
        let waited = self.job.locks.clock().now().since(self.inbox.requested_at);
        let latest = view.record.attempts_of(&request.occurrence).next_back();
        let marker = latest.map(|run| self.plan.time_for_late_marker(run, now));
        Some(deference.saturating_sub(waited).max(marker.unwrap_or_default()))
    }

    /// Notes in the record that the request is answered, by an attempt that has yet to begin.
    pub(super) fn take_request(&self, view: &mut View) {
        let Some(Request { id, occurrence, at }) = self.inbox.control.request.clone() else {
            return;
        };
        let latest = view.record.attempts_of(&occurrence).next_back();
        let scheduled =
            self.scheduled_time(&occurrence, latest.and_then(|run| run.started).unwrap_or(at));
        let attempt = view.record.attempts_of(&occurrence).map(|run| run.attempt).max();
        let attempt = attempt.unwrap_or(0).saturating_add(1);
        let declined = scheduled.is_none().then(|| format!("its schedule has no {occurrence}"));
        let run = Entry { occurrence: Some(occurrence), attempt, ..Entry::default() };
        view.record.answered = id;
        view.record.requested =
            Some(Requested { id, scheduled: scheduled.unwrap_or(at), run, declined });
    }

    /// Finds the time of an occurrence that was due by `before`. The history has only its name.
    fn scheduled_time(&self, name: &str, before: Millis) -> Option<Millis> {
        let earlier = |time: &Millis| self.plan.at_or_before(time.checked_sub(1)?);
        let times = std::iter::successors(self.plan.at_or_before(before), earlier);
        unscheduled_time(name)
            .or_else(|| humantime::parse_rfc3339(name).ok().map(unix_millis))
            .or_else(|| {
                times.take(MAX_SEARCH).find(|time| self.plan.occurrence_name(*time) == name)
            })
    }
}
