//! What operators have asked of a served job: the JSON that is stored as the fenced value of
//! `<name>/control`.
//!
//! This is separate from the job's record, because a run in progress holds the record's lock.
//! Operators write pauses and requests here. Replicas write only to mark a request as taken, to
//! keep one from expiring while the job is busy, and to restore what the store has lost.
//!
//! A request ends in one of two places. A replica notes in the record that it has answered the
//! request, in the same write that counts the attempt, so a request is carried out at most once. A
//! withdrawal is noted in the record if its lock is free, and otherwise here. A replica marks the
//! request as taken before it answers, so that the lock of this value decides which came first.

use std::time::Duration;

use lock_core::{ErrorKind, FencingToken, Result, ValueSnapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::job::Job;
use crate::record::{
    CLOCK_TOLERANCE, Millis, RECORD_TTL, Record, is_zero, millis, system_time, unix_millis,
};
use crate::stored;

const KIND: &str = "job-control";

/// How many pauses are kept, for replicas that were down during all of them.
const MAX_PAUSES: usize = 8;

/// How long a request stays valid after it was made or renewed.
const REQUEST_LIFETIME: Millis = 10 * 60_000;

/// How often a request that waits for a busy job is renewed.
const RENEWAL_INTERVAL: Millis = 60_000;

/// How long a change waits for another process's.
pub(crate) const WRITE_WAIT: Duration = Duration::from_secs(60);

/// The start of the name of an occurrence that was requested rather than scheduled.
const UNSCHEDULED: &str = "run-";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Control {
    /// The recent pauses, with the latest last.
    pauses: Vec<Pause>,
    /// The latest request, which stays here after it has been answered.
    pub(crate) request: Option<Request>,
    // Releases before 2026-12-30 did not update the next three fields, so stored values can lack
    // them or have stale ones.
    /// When the pauses were last changed.
    #[serde(skip_serializing_if = "is_zero")]
    pauses_changed: Millis,
    /// The id of the latest request that a replica has taken, which can no longer be withdrawn.
    #[serde(skip_serializing_if = "is_zero")]
    taken: u64,
    /// The id of the latest request that was withdrawn while the job was busy.
    #[serde(skip_serializing_if = "is_zero")]
    withdrawn: u64,
    /// The fencing token under which the pauses were read.
    #[serde(skip)]
    token: Option<FencingToken>,
    /// Includes `kind` and `format`.
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Pause {
    pub(crate) reason: String,
    pub(crate) since: Millis,
    /// When the pause ends or has ended.
    pub(crate) until: Option<Millis>,
}

impl Pause {
    pub(crate) fn end(&self) -> Millis {
        self.until.unwrap_or(Millis::MAX)
    }
}

/// A request for one attempt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Request {
    /// Larger than the id of every earlier request, and usually the time at which it was made.
    pub(crate) id: u64,
    /// When the request was made, or last renewed.
    pub(crate) at: Millis,
    pub(crate) occurrence: String,
}

impl Request {
    /// Returns when the request was made.
    pub(crate) fn made(&self) -> Millis {
        self.id.min(self.at)
    }

    pub(crate) fn has_expired(&self, now: Millis) -> bool {
        now >= self.at.saturating_add(REQUEST_LIFETIME)
    }

    pub(crate) fn needs_renewal(&self, now: Millis) -> bool {
        now >= self.at.saturating_add(RENEWAL_INTERVAL) && !self.has_expired(now)
    }
}

/// Names the occurrence of a run that was requested at this time.
pub(crate) fn unscheduled_name(time: Millis) -> String {
    /// The end of the year 9999, which is the limit of RFC 3339.
    const LAST: Millis = 253_402_300_799_999;
    format!("{UNSCHEDULED}{}", humantime::format_rfc3339_millis(system_time(time.min(LAST))))
}

/// Returns the time in a name from [`unscheduled_name`], or `None` for any other name.
pub(crate) fn unscheduled_time(name: &str) -> Option<Millis> {
    humantime::parse_rfc3339(name.strip_prefix(UNSCHEDULED)?).ok().map(unix_millis)
}

impl Control {
    pub(crate) fn decode(key: &str, snapshot: &ValueSnapshot) -> Result<Self> {
        let decoded = stored::decode(KIND, snapshot)
            .map_err(|problem| problem.into_error(key, "a job's pauses and requests", ""))?;
        let token = snapshot.version().map(|version| version.token);
        Ok(Self { token, ..decoded.unwrap_or_default() })
    }

    /// Takes over what a replica has seen and this value lacks, because the store has lost changes.
    /// Returns whether there was anything.
    ///
    /// The pauses and the request are compared separately, since an operator may have changed one
    /// of them after the loss.
    pub(crate) fn restore(&mut self, seen: &Self, now: Millis) -> bool {
        let before = self.clone();

        // Anything older has expired in the store, and anything later comes from a wrong clock.
        let plausible =
            now.saturating_sub(millis(RECORD_TTL)) + 1..now.saturating_add(CLOCK_TOLERANCE);
        if seen.pauses != self.pauses
            && seen.pauses_version() > self.pauses_version()
            && plausible.contains(&seen.pauses_version().0)
        {
            self.pauses.clone_from(&seen.pauses);
            self.pauses_changed = seen.pauses_changed;
            self.token = seen.token;
        }

        if seen.request_version() > self.request_version()
            && plausible.contains(&seen.last_request_id())
        {
            self.request.clone_from(&seen.request);
            self.taken = seen.taken;
            self.withdrawn = seen.withdrawn;
        }

        *self != before
    }

    /// Orders the states of the pauses. Values that were stored by releases before 2026-12-30 do
    /// not say when they changed, so the token breaks a tie.
    fn pauses_version(&self) -> (Millis, Option<FencingToken>) {
        let began = self.pauses.last().map_or(0, |pause| pause.since);
        (self.pauses_changed.max(began), self.token)
    }

    /// Orders the states of the request.
    fn request_version(&self) -> (u64, u64, u64, Option<Millis>) {
        let renewed = self.request.as_ref().map(|request| request.at);
        (self.last_request_id(), self.withdrawn, self.taken, renewed)
    }

    /// Returns the pause that is in force.
    pub(crate) fn pause(&self, now: Millis) -> Option<&Pause> {
        self.pauses.last().filter(|pause| now < pause.end())
    }

    /// Returns the pauses that had not ended by this time, in order.
    pub(crate) fn pauses_from(&self, time: Millis) -> impl Iterator<Item = &Pause> {
        self.pauses.iter().filter(move |pause| time < pause.end())
    }

    /// Whether the job was paused at this time.
    pub(crate) fn covers(&self, time: Millis) -> bool {
        self.pauses_from(time).any(|pause| pause.since <= time)
    }

    /// Whether a pause at this time would still be listed.
    pub(crate) fn knows_pauses_at(&self, time: Millis) -> bool {
        self.pauses.len() < MAX_PAUSES || self.pauses.first().is_some_and(|one| one.since <= time)
    }

    /// Starts a pause, or changes the one that is in force.
    pub(crate) fn start_pause(&mut self, reason: String, until: Option<Millis>, now: Millis) {
        let since = self.pauses.pop_if(|pause| now < pause.end()).map_or(now, |pause| pause.since);
        self.pauses.push(Pause { reason, since, until });
        self.pauses.drain(..self.pauses.len().saturating_sub(MAX_PAUSES));
        self.note_pause_change(now);
    }

    /// Ends the pause that is in force, and returns whether there was one.
    pub(crate) fn end_pause(&mut self, now: Millis) -> bool {
        let Some(pause) = self.pauses.last_mut().filter(|pause| now < pause.end()) else {
            return false;
        };
        pause.until = Some(now);
        self.note_pause_change(now);
        true
    }

    fn note_pause_change(&mut self, now: Millis) {
        self.pauses_changed = now.max(self.pauses_version().0.saturating_add(1));
    }

    /// Returns the time after which the job is overdue. A paused job has none.
    pub(crate) fn deadline(&self, deadline: Option<Millis>, now: Millis) -> Option<Millis> {
        let deadline = deadline.filter(|_| self.pause(now).is_none())?;
        // An occurrence that fell into a pause is not owed, but a replica must be there to say so.
        let pause = self.pauses_from(deadline).find(|pause| pause.since <= deadline);
        Some(pause.map_or(deadline, Pause::end))
    }

    /// Returns the request that a replica may still carry out.
    pub(crate) fn pending_request(&self, record: &Record, now: Millis) -> Option<&Request> {
        self.request.as_ref().filter(|one| one.id > record.answered && !one.has_expired(now))
    }

    /// Like [`pending_request`](Self::pending_request), for operators. A replica that may only read
    /// the request cannot renew it, but carries it out after the run for which it has waited.
    pub(crate) fn visible_request(&self, record: &Record, now: Millis) -> Option<&Request> {
        let waits_since = record.running().and_then(|(_, run)| run.started);
        self.pending_request(record, waits_since.unwrap_or(now).min(now))
    }

    pub(crate) fn last_request_id(&self) -> u64 {
        self.request.as_ref().map_or(0, |request| request.id).max(self.withdrawn)
    }

    /// Whether the request with this id has been withdrawn, or replaced by a later one.
    pub(crate) fn has_dropped(&self, id: u64) -> bool {
        self.has_withdrawn(id) || self.last_request_id() > id
    }

    pub(crate) fn has_withdrawn(&self, id: u64) -> bool {
        self.withdrawn >= id
    }

    pub(crate) fn is_taken(&self, id: u64) -> bool {
        self.taken == id
    }

    /// Marks a request as taken, and returns `false` if it is too late for that.
    pub(crate) fn take(&mut self, id: u64, now: Millis) -> bool {
        let is_open =
            self.request.as_ref().is_some_and(|one| one.id == id && !one.has_expired(now));
        if is_open {
            self.taken = id;
        }
        is_open
    }

    /// Removes a request, and returns `false` if it is too late for that.
    pub(crate) fn withdraw(&mut self, id: u64) -> bool {
        let is_open = !self.is_taken(id) && !self.has_dropped(id);
        if is_open {
            self.request = None;
            self.withdrawn = id;
        }
        is_open
    }
}

impl Job {
    pub(crate) fn control_key(&self) -> String {
        format!("{}/control", self.name)
    }

    pub(crate) async fn read_control(&self) -> Result<Control> {
        let key = self.control_key();
        Control::decode(&key, &self.locks.value(&*key).await?)
    }

    /// Keeps a request that is waiting for the job from expiring. A failure is only logged, since
    /// there are several more chances.
    pub(crate) async fn renew_request(&self, id: u64) {
        let renew = self.change_control(Duration::ZERO, |control, now| {
            let request = control.request.as_mut();
            if let Some(request) = request.filter(|one| one.id == id && one.needs_renewal(now)) {
                request.at = now;
            }
            Ok(())
        });
        if let Err(error) = renew.await {
            tracing::debug!(name = %self.name, %error, "did not renew the job's request");
        }
    }

    /// Changes the pauses and requests under their own lock. `change` is also given the time.
    pub(crate) async fn change_control<T>(
        &self,
        wait: Duration,
        change: impl FnOnce(&mut Control, Millis) -> Result<T>,
    ) -> Result<T> {
        let key = self.control_key();
        let write = async |lease: lock_core::Lease| {
            let snapshot = lease.value().await?;
            let mut control = match Control::decode(&key, &snapshot) {
                // A corrupt value counts as empty, so that a change can replace it.
                Err(error) if error.kind() == ErrorKind::Corrupt => Control::default(),
                control => control?,
            };

            let before = control.clone();
            let output = change(&mut control, unix_millis(self.time_of(&snapshot)))?;

            if control != before {
                control.other.extend(stored::header(KIND));
                let snapshot = stored::make_writable(&lease, snapshot).await?;
                lease.set_value(&snapshot, stored::encode(&control)?, RECORD_TTL).await?;
            }
            Ok(output)
        };

        // Boxed, because a replica can get here from many places, and would reserve room in each.
        Box::pin(self.locks.lock(&*key).wait_at_most(wait).run(write)).await?
    }
}
