//! Remembers in the bucket what the [probe](crate::probe) has found for each endpoint.
//!
//! A pass saves later clients the probe. A refusal keeps them from repeating it, since a server
//! that fails only some races would pass sooner or later.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_core::__private::Topic;
use lock_core::{Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::bucket::{Bucket, Content, Put};
use crate::probe::{Purpose, Stop, probe};
use crate::retention::Retention;

const NAME: &str = "probe/verdict";

/// How long a pass counts. The server may be replaced in the meantime.
const VALID_FOR: Duration = Duration::from_hours(30 * 24);

/// How many endpoints of one bucket are remembered.
const MAX_ENDPOINTS: usize = 16;

/// The probe makes up to a hundred requests in a row, and some stores need a second between writes.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest pause after another client has disturbed a probe.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// How often a probe starts over after a passing error. It cannot repeat a write that may have
/// arrived.
const RESTARTS: usize = 2;

/// How often to try to record a verdict while other clients record theirs.
const UPDATES: usize = 3;

/// The content of the object.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Stored {
    passed: Vec<Passed>,
    refused: Vec<Refused>,
}

#[derive(Deserialize, Serialize)]
struct Passed {
    endpoint: String,
    /// When the probe ran, in seconds since the Unix epoch.
    at: u64,
    unquoted: bool,
}

#[derive(Deserialize, Serialize)]
struct Refused {
    endpoint: String,
    fault: String,
}

/// The verdicts that still count.
pub(crate) struct Verdicts {
    stored: Stored,
    version: Option<String>,
    now: u64,
}

impl Verdicts {
    /// Reads the verdicts. That also shows that the bucket exists, and that it tells the time.
    pub(crate) async fn read(bucket: &Bucket) -> Result<Self> {
        let (object, time) = bucket.get(NAME).await?;
        let (version, content) = object.unzip();
        let stored = content.and_then(|content| serde_json::from_slice::<Stored>(&content).ok());
        let mut stored = stored.unwrap_or_default();
        let now = time.day().as_secs();
        stored.passed.retain(|passed| now.abs_diff(passed.at) < VALID_FOR.as_secs());
        Ok(Self { stored, version, now })
    }

    /// Returns whether the bucket's endpoint needs no probe, and applies what an earlier one found.
    /// Fails if the endpoint has been refused.
    pub(crate) fn apply(&self, bucket: &Bucket) -> Result<bool> {
        let Some(endpoint) = &bucket.opened.endpoint else { return Ok(true) };
        if let Some(refused) = self.stored.refused.iter().find(|it| it.endpoint == *endpoint) {
            return Err(refusal(bucket, &refused.fault));
        }
        let passed = self.stored.passed.iter().find(|passed| passed.endpoint == *endpoint);
        Ok(passed
            .inspect(|it| bucket.strips_quotes.store(it.unquoted, Ordering::Relaxed))
            .is_some())
    }

    /// Records that the bucket's endpoint has passed, or has this fault. A refusal stays.
    async fn record(bucket: &Bucket, fault: Option<&str>) -> Result<()> {
        let Some(endpoint) = &bucket.opened.endpoint else { return Ok(()) };
        let unquoted = bucket.strips_quotes.load(Ordering::Relaxed);

        // Other clients update the same object, so a write that fails starts over with a read.
        for _ in 0..UPDATES {
            let Self { mut stored, version, now } = Self::read(bucket).await?;
            if let Some(refused) = stored.refused.iter().find(|it| it.endpoint == *endpoint) {
                return Err(refusal(bucket, &refused.fault));
            }

            // The newest verdict goes first, so that truncating drops the oldest ones.
            stored.passed.retain(|passed| passed.endpoint != *endpoint);
            let endpoint = endpoint.clone();
            match fault {
                Some(fault) => stored.refused.insert(0, Refused { endpoint, fault: fault.into() }),
                None => stored.passed.insert(0, Passed { endpoint, at: now, unquoted }),
            }
            stored.passed.truncate(MAX_ENDPOINTS);
            stored.refused.truncate(MAX_ENDPOINTS);

            let content = Content::for_probe(serde_json::to_vec(&stored).unwrap_or_default());
            match bucket.put(NAME, version.as_deref(), content).await {
                Ok(Put::Written(_)) => return Ok(()),
                Err(error) if !error.is_unavailable() => return Err(error),
                _ => {}
            }
        }
        Err(Error::new(ErrorKind::Unavailable, format!("failed to write `{}{NAME}`", bucket.path)))
    }
}

/// Records a refusal, and returns its error.
async fn refuse(bucket: &Bucket, fault: &str) -> Error {
    let refusal = refusal(bucket, fault);
    match Verdicts::record(bucket, Some(fault)).await {
        // An earlier pass may still be in force, which the user has to know.
        Err(cause) if !cause.is_misconfigured() => Error::misconfigured(format!(
            "{refusal}; this verdict could not be recorded, so other clients may still use the server"
        ))
        .with_topic(Topic::UnsafeServer)
        .with_source(cause),
        _ => refusal,
    }
}

fn refusal(bucket: &Bucket, fault: &str) -> Error {
    Error::misconfigured(format!(
        "the server of {} is not safe for locks, because it {fault}; use another store, or \
         upgrade the server and delete `{}{NAME}`",
        bucket.place, bucket.path
    ))
    .with_topic(Topic::UnsafeServer)
}

/// Probes the bucket's endpoint, and records the verdict.
///
/// Returns `None` if it trusted another client's verdict instead of completing the probe, which an
/// examination never does.
pub(crate) async fn judge(bucket: &Bucket, purpose: Purpose) -> Result<Option<Retention>> {
    let probing = async {
        let mut restarts = 0;
        loop {
            match probe(bucket, purpose).await {
                Ok(retention) => {
                    return match Verdicts::record(bucket, None).await {
                        Err(error) if error.is_misconfigured() => Err(error),
                        // If the pass was not recorded, the next client just probes again.
                        _ => Ok(Some(retention)),
                    };
                }
                Err(Stop::Unsafe(fault)) => {
                    return Err(refuse(bucket, &fault).await);
                }
                Err(Stop::Failed(error)) if error.is_unavailable() && restarts < RESTARTS => {
                    restarts += 1;
                    sleep(bucket.throttle.remaining()).await;
                }
                Err(Stop::Failed(error)) => return Err(error),
                Err(Stop::Disturbed) => sleep(MAX_PAUSE.mul_f64(fastrand::f64())).await,
            }

            // Another client may have completed its own probe in the meantime.
            if purpose == Purpose::FirstUse && Verdicts::read(bucket).await?.apply(bucket)? {
                return Ok(None);
            }
        }
    };

    timeout(PROBE_TIMEOUT, Box::pin(probing)).await.unwrap_or_else(|_| {
        let message = "timed out checking that the server enforces conditional writes";
        Err(Error::new(ErrorKind::Unavailable, message))
    })
}
