//! A sample of the record that `Job::serve` keeps.
//!
//! The fixtures contain this sample, so existing entries must never change.

use std::cell::Cell;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use lock_core::observe::RunOutcome;
use lock_core::{CancellationToken, LockClient, LockProvider};
use lock_recipes::{Job, JobBuilder, JobStatus, Schedule};

use crate::Result;

const HOUR: Duration = Duration::from_hours(1);
const PERIOD: Duration = Duration::from_secs(2);

/// Serves the job until its work fails, and returns the status after that.
async fn serve(
    client: &LockClient,
    prefix: &str,
    is_failing: impl Fn() -> bool,
) -> Result<JobStatus> {
    let shutdown = CancellationToken::new();
    let job = job(client, prefix).cancelled_by(shutdown.clone(), HOUR).build()?;
    let work = |_| ready(if is_failing() { Err("disk full") } else { Ok(()) });
    let before = job.status().await?.and_then(|status| status.retry_at);
    let stop = async {
        while job.status().await?.and_then(|status| status.retry_at) <= before {
            tokio::time::sleep(PERIOD / 100).await;
        }
        shutdown.cancel();
        Ok(())
    };
    tokio::try_join!(job.serve(Schedule::every(PERIOD), work), stop)?;
    Ok(job.status().await?.ok_or("the job has no record")?)
}

fn job(client: &LockClient, prefix: &str) -> JobBuilder {
    Job::builder(client, format!("{prefix}report")).note("host-3").backoff(HOUR, HOUR)
}

/// Leaves a job that has succeeded once and waits for a retry.
pub(crate) async fn write(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let client = LockClient::new(Arc::clone(provider));
    let has_run = Cell::new(false);
    serve(&client, prefix, || has_run.replace(true)).await?;
    Ok(())
}

pub(crate) async fn check(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let client = LockClient::new(Arc::clone(provider));
    let status = job(&client, prefix).build()?.status().await?.ok_or("the job has no record")?;
    assert_eq!(status.schedule.as_deref(), Some("every 2s"));
    assert_eq!((status.succeeded, status.failed, status.missed), (1, 0, 0));
    let (success, last) = status.last_success.zip(status.last).ok_or("a run is missing")?;
    assert_eq!(success.outcome, Some(RunOutcome::Succeeded));
    assert_eq!((last.outcome, last.attempt), (Some(RunOutcome::Failed), 1));
    assert_eq!(last.runner.as_deref(), Some("host-3"));
    assert_eq!(last.error.as_deref(), Some("disk full"));
    assert_eq!(status.retry_at, last.ended.map(|ended| ended + HOUR));

    // Serving goes on from the record: it gives up the old retry, and counts what was missed since.
    let status = serve(&client, prefix, || true).await?;
    assert!(status.succeeded == 1 && status.failed >= 1 && status.missed > 0, "{status:?}");
    Ok(())
}
