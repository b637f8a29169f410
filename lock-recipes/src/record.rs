//! A job's record: the JSON that is stored as the fenced value of its key.
//!
//! Times are Unix times in milliseconds. Top-level fields that this version does not know are
//! preserved, so later versions can add some without changing `format`.

mod entry;
mod history;

use std::time::{Duration, SystemTime};

use lock_core::backend::Ttl;
use lock_core::observe::RecipeEvent;
use lock_core::{FencedValue, Lease, LockClient, Result, ValueSnapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub(crate) use self::entry::{Entry, this_process};
use crate::stored::{self, FORMAT};

const KIND: &str = "job";

/// How long a record is kept after its last write.
pub(crate) const RECORD_TTL: Duration = Ttl::MAX.as_duration();

/// How long a write is retried. The lock is held meanwhile, which shuts out healthier replicas.
const WRITE_TIME: Duration = Duration::from_secs(20);

/// How many bytes of an error message or a runner's name are stored.
pub(crate) const MAX_TEXT: usize = 1024;

/// How many schedules a record remembers.
pub(crate) const MAX_SCHEDULES: usize = 32;

/// How far a replica's copy may be ahead of the time before it is put down to a wrong clock.
pub(crate) const CLOCK_TOLERANCE: Millis = 60_000;

/// A Unix time in milliseconds.
pub(crate) type Millis = u64;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    kind: String,
    format: u64,
    /// When this record was written.
    pub(crate) written: Millis,
    /// The schedules that replicas have served recently, with the latest first.
    pub(crate) schedules: Vec<Served>,
    /// No occurrence at or before this time is started again.
    #[serde(rename = "settled")]
    pub(crate) closed: Millis,
    /// The occurrence that is running or waiting for a retry.
    pub(crate) current: Option<Current>,
    /// The first occurrence that has not been started, for readers that don't know the schedule.
    pub(crate) next: Option<Millis>,
    /// The first occurrence since the last success that ended without one.
    pub(crate) failing_since: Option<Millis>,
    pub(crate) last: Option<Entry>,
    pub(crate) last_success: Option<Entry>,
    /// The number of occurrences by outcome.
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
    pub(crate) missed: u64,
    // The release of 2026-12-26 did not update the remaining fields, so stored records can lack
    // them or have stale ones.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) paused: u64,
    /// The last attempts that have ended, with the latest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) history: Vec<Entry>,
    /// The last attempts of the latest occurrences that are counted as failed, with the latest
    /// last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failures: Vec<Entry>,
    /// No request with this or a smaller id is carried out.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) answered: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) requested: Option<Requested>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) gaps: Vec<Gap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) behind: Option<Behind>,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Served {
    pub(crate) schedule: String,
    /// Occurrences at or before this time are not owed.
    pub(crate) since: Millis,
    /// An occurrence after this time may be caught up until the next one, so its marker has to last
    /// that long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) late_after: Option<Millis>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Current {
    pub(crate) scheduled: Millis,
    /// The number of attempts that count towards the limit.
    pub(crate) attempts: u32,
    /// The number of attempts that were not counted, because a shutdown stopped them.
    #[serde(default)]
    pub(crate) refunds: u32,
    /// When the next attempt may start, or `None` while one is running.
    pub(crate) retry_at: Option<Millis>,
    /// The latest attempt.
    pub(crate) run: Entry,
}

/// The answer to the latest request.
///
/// This is kept apart from [`Current`], which the release of 2026-12-26 would retry and close.
/// Stored records depend on that layout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Requested {
    pub(crate) id: u64,
    pub(crate) scheduled: Millis,
    pub(crate) run: Entry,
    /// Why no attempt was made.
    pub(crate) declined: Option<String>,
}

impl Requested {
    fn is_running(&self) -> bool {
        self.run.outcome.is_none() && self.declined.is_none()
    }
}

/// A period that one of several schedules has closed without an attempt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Gap {
    pub(crate) after: Millis,
    pub(crate) last: Millis,
    /// That schedule, if it had occurrences there. They have been counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) counted: Option<String>,
}

/// A recent finding that a job with several schedules was behind.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Behind {
    /// The first occurrence that was overdue.
    pub(crate) since: Millis,
    pub(crate) noticed: Millis,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
pub(crate) fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Record {
    /// Parses the value of the job `name`. Returns `None` if there is no record.
    pub(crate) fn decode(name: &str, snapshot: &ValueSnapshot) -> Result<Option<Self>> {
        let mut record: Option<Self> = stored::decode(KIND, snapshot)
            .map_err(|problem| problem.into_error(name, "a job's record", ", or reset the job"))?;
        if let Some(record) = &mut record {
            record.complete_history();
        }
        Ok(record)
    }

    /// Returns a record that owes nothing up to `now`, and carries out no earlier request.
    pub(crate) fn after_reset(old: Option<&Self>, now: Millis) -> Self {
        let answered = old.map_or(0, |old| old.answered).max(now);
        Self { closed: now, answered, ..Self::default() }
    }

    fn encode(&mut self, now: Millis) -> Result<Vec<u8>> {
        self.kind = KIND.into();
        self.format = FORMAT;
        self.written = now;
        loop {
            let bytes = stored::encode(self)?;
            // Text that consists of control characters grows sixfold in JSON.
            if bytes.len() <= FencedValue::MAX_LEN || self.history.is_empty() {
                return Ok(bytes);
            }
            self.history.remove(0);
        }
    }

    /// Replaces `seen` with this record, and returns the snapshot for the next write.
    ///
    /// A write without a response may have taken effect, so this finds out by reading.
    pub(crate) async fn write(
        &mut self,
        locks: &LockClient,
        lease: &Lease,
        seen: &ValueSnapshot,
        now: Millis,
    ) -> Result<ValueSnapshot> {
        let bytes = self.encode(now)?;
        let clock = locks.clock();
        let mut seen = seen.clone();
        let end = clock.now().after(WRITE_TIME);
        let mut is_reported = false;

        loop {
            let error = match lease.set_value(&seen, bytes.as_slice(), RECORD_TTL).await {
                Err(error) if error.is_unavailable() || error.is_conflict() => error,
                result => return result,
            };

            // Find out whether the write took effect after all.
            if let Ok(found) = lease.value().await {
                let is_own = found.version().map(|version| version.token) == lease.fencing_token();
                if is_own && found.bytes() == Some(&bytes) {
                    return Ok(found);
                } else if is_own {
                    // The work may have used this lease to store something else.
                    seen = found;
                } else if error.is_conflict() {
                    return Err(error);
                }
            }

            if clock.now() >= end {
                return Err(error);
            }
            if error.is_unavailable() && !std::mem::replace(&mut is_reported, true) {
                locks.report(lease.key(), RecipeEvent::Retrying(error));
            }
            clock.sleep(Duration::from_millis(250)).await;
        }
    }

    /// Returns the attempt that is recorded as running, and its scheduled time.
    pub(crate) fn running(&self) -> Option<(Millis, &Entry)> {
        let requested = self.requested.as_ref().filter(|requested| requested.is_running());
        let current = self.current.as_ref().filter(|current| current.retry_at.is_none());
        let requested = requested.map(|requested| (requested.scheduled, &requested.run));
        requested.or(current.map(|current| (current.scheduled, &current.run)))
    }

    pub(crate) fn running_request(&mut self) -> Option<&mut Requested> {
        self.requested.as_mut().filter(|requested| requested.is_running())
    }

    /// Adds the schedules that this record lacks.
    pub(crate) fn add_schedules(&mut self, mut schedules: Vec<Served>) {
        schedules.retain(|new| self.schedules.iter().all(|old| old.schedule != new.schedule));
        self.schedules.extend(schedules);
        self.schedules.truncate(MAX_SCHEDULES);
    }

    /// Whether a replica has served the job, or may not have seen yet that it was reset.
    pub(crate) fn is_served(&self) -> bool {
        !self.schedules.is_empty() || self.closed > 0 || self.last.is_none()
    }

    /// Returns the time after which the job is overdue, if it is not paused.
    pub(crate) fn deadline(&self) -> Option<Millis> {
        // A first attempt may take until the next occurrence.
        let retrying = self.current.as_ref().filter(|current| {
            (current.retry_at.is_some() || current.attempts > 1)
                && !self.has_succeeded_since(&current.run)
        });
        self.failing_since.or(retrying.map(|current| current.scheduled)).or(self.next)
    }

    /// Returns the deadline that holds if the running attempt fails.
    pub(crate) fn earliest_deadline(&self) -> Option<Millis> {
        let current = self.current.as_ref().filter(|one| !self.has_succeeded_since(&one.run));
        self.failing_since.or(current.map(|current| current.scheduled)).or(self.next)
    }
}

pub(crate) fn millis(time: Duration) -> Millis {
    time.as_millis().try_into().unwrap_or(Millis::MAX)
}

pub(crate) fn unix_millis(time: SystemTime) -> Millis {
    millis(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

/// Converts a stored time. One that the platform cannot represent becomes the Unix epoch.
pub(crate) fn system_time(time: Millis) -> SystemTime {
    let epoch = SystemTime::UNIX_EPOCH;
    epoch.checked_add(Duration::from_millis(time)).unwrap_or(epoch)
}
