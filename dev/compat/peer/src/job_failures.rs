//! A sample of a job's list of failures, and of a request that was withdrawn.
//!
//! The fixtures contain this sample, so existing entries must never change.

use std::cell::Cell;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use lock_core::observe::RunOutcome;
use lock_core::{CancellationToken, LockClient, LockProvider};
use lock_recipes::{Job, JobStatus, Schedule};

use crate::Result;

const PERIOD: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the job until `operator` returns. The first `failures` attempts fail.
async fn serve<T>(
    client: &LockClient,
    name: &str,
    failures: u32,
    operator: impl AsyncFnOnce(&Job) -> Result<T>,
) -> Result<T> {
    let shutdown = CancellationToken::new();
    let job = Job::builder(client, name).note("host-3").attempts(1).accept_requests();
    let job = job.cancelled_by(shutdown.clone(), TIMEOUT).build()?;

    let attempts = Cell::new(0);
    let work = |_| {
        attempts.set(attempts.get() + 1);
        ready(if attempts.get() > failures { Ok(()) } else { Err("disk full") })
    };
    let serve = async { Ok(job.serve(Schedule::every(PERIOD), work).await?) };
    let operate = async {
        let result = tokio::time::timeout(TIMEOUT, operator(&job)).await??;
        shutdown.cancel();
        Result::Ok(result)
    };
    tokio::try_join!(serve, operate).map(|((), result)| result)
}

async fn wait_for(job: &Job, is_reached: impl Fn(&JobStatus) -> bool) -> Result<JobStatus> {
    loop {
        if let Some(status) = job.status().await?.filter(&is_reached) {
            return Ok(status);
        }
        tokio::time::sleep(PERIOD / 10).await;
    }
}

fn lists_a_failure(status: &JobStatus) -> bool {
    status.history.iter().any(|run| run.outcome == Some(RunOutcome::Failed))
}

/// Leaves a paused job whose only failure is too old for its history. The reason for the pause is
/// the name of that occurrence.
pub(crate) async fn write(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let client = LockClient::new(Arc::clone(provider));
    let name = format!("{prefix}billing");
    serve(&client, &name, 1, async |job| {
        let history = wait_for(job, lists_a_failure).await?.history;
        let failed = history.last().and_then(|run| run.occurrence.clone());
        wait_for(job, |status| !lists_a_failure(status)).await?;

        job.pause(failed.ok_or("the failure has no occurrence")?, None).await?;
        job.request_run().await?.finished().await?;
        Ok(())
    })
    .await?;

    // While the job is busy, a withdrawal is stored beside the request instead of in the record.
    let busy = client.lock(&*name).acquire().await?;
    let job = Job::builder(&client, name).build()?;
    assert!(job.request_run().await?.withdraw().await?);
    Ok(busy.release().await?)
}

/// Checks that the withdrawn request never runs, and that the old failure can be retried.
pub(crate) async fn check(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let client = LockClient::new(Arc::clone(provider));
    serve(&client, &format!("{prefix}billing"), 0, async |job| {
        let before = wait_for(job, |_| true).await?;
        assert!(before.failed == 1 && !lists_a_failure(&before), "{before:?}");
        assert!(job.pending_request().await?.is_none());

        let failed = &before.pause.as_ref().ok_or("the job is not paused")?.reason;
        let retry = job.request_retry_of(failed).await?.finished().await?;
        assert_eq!((retry.outcome, retry.attempt), (Some(RunOutcome::Succeeded), 2));

        let after = wait_for(job, |_| true).await?;
        assert_eq!(after.failed, 0);
        assert_eq!(after.history[1], before.history[0], "something else has run");
        Ok(())
    })
    .await
}
