//! A job's record: the JSON that is stored as the fenced value of its key.
//!
//! Times are Unix times in milliseconds. Top-level fields that this version does not know are
//! preserved, so later versions can add some without changing `format`.

use std::time::{Duration, SystemTime};

use lock_core::backend::Ttl;
use lock_core::observe::{RecipeEvent, RunOutcome};
use lock_core::{Error, ErrorKind, Lease, LockClient, Result, ValueSnapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

const KIND: &str = "job";
const FORMAT: u64 = 1;

/// How long a record is kept after its last write.
pub(crate) const RECORD_TTL: Duration = Ttl::MAX.as_duration();

/// How long a write is retried. The lock is held meanwhile, which shuts out healthier replicas.
const WRITE_TIME: Duration = Duration::from_secs(20);

/// How many bytes of an error message or a runner's name are stored.
const MAX_TEXT: usize = 1024;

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
    pub(crate) settled: Millis,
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
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Served {
    pub(crate) schedule: String,
    /// Occurrences at or before this time are not owed.
    pub(crate) since: Millis,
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

impl Current {
    /// Notes that the running attempt has lost the lock, and may be retried after `backoff`.
    pub(crate) fn interrupt(&mut self, now: Millis, backoff: Millis) {
        let error = "the replica crashed or lost the lock".to_owned();
        self.run.end(RunOutcome::Interrupted, Some(error), now);
        self.retry_at = Some(now.saturating_add(backoff));
    }
}

/// One attempt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    pub(crate) occurrence: Option<String>,
    pub(crate) attempt: u32,
    pub(crate) runner: Option<String>,
    pub(crate) started: Option<Millis>,
    pub(crate) ended: Option<Millis>,
    /// The [name](RunOutcome::name) of the outcome.
    pub(crate) outcome: Option<String>,
    pub(crate) error: Option<String>,
}

impl Entry {
    /// Describes an attempt that this process starts under `lease`.
    pub(crate) fn start(lease: &Lease, occurrence: Option<String>, now: Millis) -> Self {
        let runner = match lease.metadata().filter(|note| !note.is_empty()) {
            Some(note) => String::from_utf8_lossy(note.as_bytes()).into_owned(),
            None => {
                format!("{}:{}", gethostname::gethostname().to_string_lossy(), std::process::id())
            }
        };
        let (runner, started) = (Some(truncated(runner)), Some(now));
        Self { occurrence, attempt: 1, runner, started, ..Self::default() }
    }

    pub(crate) fn end(&mut self, outcome: RunOutcome, error: Option<String>, now: Millis) {
        self.outcome = Some(outcome.name().into());
        (self.error, self.ended) = (error.map(truncated), Some(now));
    }
}

fn truncated(mut text: String) -> String {
    if text.len() > MAX_TEXT {
        text.truncate((0..=MAX_TEXT).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0));
        text.push('…');
    }
    text
}

impl Record {
    /// Parses the value of the job `name`. Returns `None` if there is no record.
    pub(crate) fn decode(name: &str, snapshot: &ValueSnapshot) -> Result<Option<Self>> {
        #[derive(Deserialize)]
        struct Header {
            kind: String,
            format: u64,
        }
        let Some(bytes) = snapshot.bytes().filter(|bytes| !bytes.is_empty()) else {
            return Ok(None);
        };
        // The parser's errors are dropped, because they may quote the value.
        let header = serde_json::from_slice::<Header>(bytes).ok();
        let (kind, problem) = match header.filter(|header| header.kind == KIND) {
            None => (ErrorKind::Foreign, "is not a job's record; give the job another name"),
            Some(Header { format: FORMAT, .. }) => match serde_json::from_slice(bytes) {
                Ok(record) => return Ok(Some(record)),
                Err(_) => (ErrorKind::Corrupt, "is a damaged record; restore it"),
            },
            Some(_) => (ErrorKind::Unsupported, "was written by a newer version; upgrade"),
        };
        Err(Error::new(kind, format!("the value of the key `{name}` {problem}, or reset the job")))
    }

    fn encode(&mut self, now: Millis) -> Result<Vec<u8>> {
        (self.kind, self.format, self.written) = (KIND.into(), FORMAT, now);
        serde_json::to_vec(self).map_err(|source| {
            Error::new(ErrorKind::Invalid, "failed to encode the job's record").with_source(source)
        })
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
        let (bytes, clock, mut seen) = (self.encode(now)?, locks.clock(), seen.clone());
        let (end, mut is_reported) = (clock.now().after(WRITE_TIME), false);
        loop {
            let error = match lease.set_value(&seen, bytes.as_slice(), RECORD_TTL).await {
                Err(error) if error.is_unavailable() || error.is_conflict() => error,
                result => return result,
            };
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

    /// Notes a run that has ended.
    pub(crate) fn log(&mut self, run: Entry) {
        if run.outcome.as_deref() == Some(RunOutcome::Succeeded.name()) {
            (self.last_success, self.failing_since) = (Some(run.clone()), None);
        }
        self.last = Some(run);
    }

    /// Returns the time after which the job is overdue.
    pub(crate) fn deadline(&self) -> Option<Millis> {
        // A first attempt may take until the next occurrence.
        let retrying = |current: &&Current| current.retry_at.is_some() || current.attempts > 1;
        let retrying = self.current.as_ref().filter(retrying);
        self.failing_since.or(retrying.map(|current| current.scheduled)).or(self.next)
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
