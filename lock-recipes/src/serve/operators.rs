//! How a replica learns of pauses and requests, and takes a request up.

use std::convert::Infallible;
use std::time::Duration;

use lock_core::clock::Moment;
use lock_core::observe::RecipeEvent;
use lock_core::{Error, Result};

use super::{MINUTE, Server};
use crate::control::{Control, Request, WRITE_WAIT, unscheduled_time};
use crate::record::{Entry, Millis, Record, Requested, unix_millis};

/// How often a replica that accepts requests looks for one.
pub(super) const LISTEN_INTERVAL: Duration = Duration::from_secs(5);

/// How often a replica looks for requests while the store denies it permission to read them.
const DENIED_INTERVAL: Duration = Duration::from_hours(1);

/// How many occurrences are searched for one with a name that is not a time.
const MAX_SEARCH: usize = 10_000;

/// What a replica knows of the job's pauses and requests.
#[derive(Default)]
pub(super) struct Inbox {
    pub(super) control: Control,
    /// When it was last read, or `None` if it may have changed since.
    read_at: Option<Moment>,
    pub(super) is_unreadable: bool,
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
        let result = self.job.read_control().await;
        let now = self.job.locks.clock().now();
        let mut control = match result {
            Err(error) if error.is_unavailable() => return Err(error),
            // The job may have been paused just now, so do not go on with the old state until the
            // key has been unreadable for a minute.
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

        let was_lost = control.restore(&self.inbox.control, self.now().shared);
        let has_changed = control != self.inbox.control;
        self.inbox = Inbox { control, read_at: Some(now), was_readable: true, ..Inbox::default() };

        // The job follows this replica's copy even if that cannot be written.
        if was_lost && let Err(error) = self.change_control(Duration::ZERO, |_| ()).await {
            self.inbox.invalidate();
            if !error.is_held_by_another() {
                self.report_error(error);
            }
        }
        Ok(has_changed)
    }

    /// Changes the stored pauses and requests, after restoring what the store has lost of them.
    async fn change_control<T>(
        &mut self,
        wait: Duration,
        change: impl FnOnce(&mut Control) -> T,
    ) -> Result<T> {
        let now = self.now().shared;
        let write = self.job.change_control(wait, |control, _| {
            let was_lost = control.restore(&self.inbox.control, now);
            let output = change(control);
            Ok((control.clone(), was_lost, output))
        });
        let (control, was_lost, output) = write.await?;
        self.inbox.control = control;

        if was_lost {
            // Not under this module's target, whose other warnings are events too.
            tracing::warn!(
                target: "lock_recipes",
                name = %self.job.name,
                is_paused = self.is_paused(),
                "the store has lost changes to the job's pauses or requests, so this replica has \
                 restored them"
            );
        }
        Ok(output)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.inbox.control.pause(self.now().shared).is_some()
    }

    /// Reads the pauses and requests if they may have changed.
    ///
    /// An idle replica that does not listen relies on operators to announce a change, unless the
    /// job is overdue. The alert then depends on the pause, and an announcement can fail.
    pub(super) async fn refresh_control(&mut self, is_idle: bool) -> Result<()> {
        let deadline = self.memory.record().deadline();
        let is_overdue = deadline.is_some_and(|deadline| deadline < self.now().shared);
        let now = self.job.locks.clock().now();
        let max_age = match self.inbox.is_unreadable {
            true => DENIED_INTERVAL,
            false if self.job.accepts_requests => LISTEN_INTERVAL,
            false => MINUTE,
        };
        let polls = self.job.accepts_requests || !is_idle || is_overdue;
        if self.inbox.read_at.is_none_or(|at| polls && now.since(at) >= max_age) {
            self.read_control().await?;
        }
        Ok(())
    }

    /// Waits until the next cycle, which is due after `time` or when something may have changed.
    pub(super) async fn idle(&mut self, time: Duration) {
        self.listen(time.min(MINUTE)).await;
        // Every other read looks at the pause itself, in case its end was not announced.
        let polls_pause = self.is_paused() && !self.job.accepts_requests;
        if time > MINUTE && polls_pause && matches!(self.read_control().await, Ok(false)) {
            self.report_state();
            self.listen(time.saturating_sub(MINUTE).min(MINUTE)).await;
        }
    }

    /// Waits for this long, or until a replica that listens finds a change.
    async fn listen(&mut self, time: Duration) {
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

    /// Keeps following the pauses and requests while this replica is busy with an attempt.
    pub(super) async fn follow_control(&mut self) -> Infallible {
        loop {
            self.job.locks.clock().sleep(MINUTE).await;
            self.check_control().await;
        }
    }

    /// Brings the reported state and any pending request up to date, between two cycles.
    pub(super) async fn check_control(&mut self) {
        if self.read_control().await.is_err() {
            return self.report_unconfirmed_state();
        }
        self.report_state();
        self.keep_request_waiting().await;
    }

    /// Returns the pending request, if this replica accepts requests.
    fn pending_request(&self, record: &Record) -> Option<&Request> {
        let request = self.inbox.control.pending_request(record, self.now().shared);
        request.filter(|_| self.job.accepts_requests)
    }

    /// Keeps a pending request from expiring while the job is busy.
    pub(super) async fn keep_request_waiting(&self) {
        let request = self.pending_request(self.memory.record());
        if let Some(request) = request.filter(|one| one.needs_renewal(self.now().shared)) {
            self.job.renew_request(request.id).await;
        }
    }

    /// Returns how long this replica waits before it takes up the request, if there is one.
    pub(super) fn until_request(&self, record: &Record, may_defer: bool) -> Option<Duration> {
        let request = self.pending_request(record)?;
        let latest = record.attempts_of(&request.occurrence).next_back();
        let marker = latest.map(|run| self.plan.time_for_late_marker(run, self.now()));
        let deference = may_defer.then(|| self.request_deference(request, record));
        Some(marker.max(deference).unwrap_or_default())
    }

    /// Marks the request as taken, and returns `false` if it is no longer pending.
    pub(super) async fn take_request(&mut self) -> Result<bool> {
        let Some(id) = self.inbox.control.request.as_ref().map(|request| request.id) else {
            return Ok(false);
        };
        let now = self.now().shared;
        match self.change_control(WRITE_WAIT, |control| control.take(id, now)).await {
            // Permission to read the key is enough to serve requests.
            Err(error) if error.is_denied() => Ok(true),
            result => result,
        }
    }

    /// Returns whether a request that the record shows as started has been withdrawn.
    ///
    /// That can happen only if this replica could not mark it as taken. A withdrawal reads the
    /// record after its own write, so at least one of the two sees the other.
    pub(super) async fn is_withdrawn(&mut self, id: u64) -> Result<bool> {
        if self.inbox.control.is_taken(id) {
            return Ok(false);
        }
        self.read_control().await?;
        Ok(self.inbox.control.has_withdrawn(id))
    }

    /// Notes in the record that the request is answered, by an attempt that has yet to begin.
    pub(super) fn answer_request(&self, record: &mut Record) {
        let Some(Request { id, occurrence, at }) = self.inbox.control.request.clone() else {
            return;
        };
        let latest = record.attempts_of(&occurrence).next_back();
        let scheduled =
            self.scheduled_time(&occurrence, latest.and_then(|run| run.started).unwrap_or(at));
        let attempt = record.attempts_of(&occurrence).map(|run| run.attempt).max();
        let attempt = attempt.unwrap_or(0).saturating_add(1);
        let declined = scheduled.is_none().then(|| format!("its schedule has no {occurrence}"));
        let run = Entry { occurrence: Some(occurrence), attempt, ..Entry::default() };
        record.answered = id;
        record.requested =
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
