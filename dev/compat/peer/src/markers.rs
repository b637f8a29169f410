//! A sample of every marker of `Job` and `Once`, which one version writes and another one checks.
//!
//! The fixtures contain this sample, so existing entries must never change.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use lock_core::{Lease, LockClient, LockProvider};
use lock_recipes::{Job, Occurrence, Once, REMEMBERED, Run, Skipped};
use tokio::sync::oneshot;

use crate::Result;

const HOUR: Duration = Duration::from_hours(1);

struct Recipes {
    client: LockClient,
    /// Has done each of [`occurrences`].
    report: Job,
    /// Has run recently, and pauses for an hour.
    digest: Job,
    /// Is still running.
    backup: Job,
    /// Has done the key `paid`, and is still running the key `pending`.
    payment: Once,
}

impl Recipes {
    fn new(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result<Self> {
        let client = LockClient::builder(Arc::clone(provider)).ttl(HOUR).build()?;
        let job = |name| Job::builder(&client, format!("{prefix}{name}"));
        Ok(Self {
            report: job("report").build()?,
            digest: job("digest").at_least(HOUR).build()?,
            backup: job("backup").build()?,
            payment: Once::new(&client, format!("{prefix}payment"), 24 * HOUR)?,
            client,
        })
    }
}

/// Returns one occurrence for each way in which occurrences are named.
fn occurrences() -> [Occurrence; 3] {
    let time = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    [
        Occurrence::at(time),
        Occurrence::at(time + Duration::from_millis(250)),
        Occurrence::named("nightly 42"),
    ]
}

async fn work(_: Lease) -> Result<()> {
    Ok(())
}

async fn work_forever(started: oneshot::Sender<()>) -> lock_core::Result<()> {
    let _ = started.send(());
    pending().await
}

/// Leaves the sample in the store. The process must exit afterwards, in the middle of two runs.
pub(crate) async fn write(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let Recipes { report, digest, backup, payment, .. } = Recipes::new(provider, prefix)?;
    for occurrence in occurrences() {
        assert_eq!(report.run(occurrence, work).await?, Run::Done(()));
    }
    assert_eq!(digest.run_now(work).await?, Run::Done(()));
    assert_eq!(payment.run("paid", work).await?, Run::Done(()));

    let (started, is_running) = oneshot::channel();
    tokio::spawn(async move { backup.run_now(|_| work_forever(started)).await });
    is_running.await?;
    let (started, is_running) = oneshot::channel();
    tokio::spawn(async move { payment.run("pending", |_| work_forever(started)).await });
    Ok(is_running.await?)
}

/// Checks that each marker prevents the run that it stands for, and no other.
pub(crate) async fn check(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let Recipes { client, report, digest, backup, payment } = Recipes::new(provider, prefix)?;
    let done = Run::Skipped(Skipped::DoneAlready);
    let running = Run::Skipped(Skipped::RunningElsewhere);
    for occurrence in occurrences() {
        assert_eq!(report.run(occurrence.clone(), work).await?, done, "{occurrence}");
    }
    assert_eq!(report.run(Occurrence::named("nightly 43"), work).await?, Run::Done(()));
    assert_eq!(digest.run_now(work).await?, Run::Skipped(Skipped::TooSoon));
    assert_eq!(backup.run_now(work).await?, running);
    assert_eq!(payment.run("paid", work).await?, done);
    assert_eq!(payment.run("pending", work).await?, running);
    assert_eq!(payment.run("new", work).await?, Run::Done(()));

    // Tools distinguish a marker from a lock with work under it by this metadata.
    let marker = client.inspect(format!("{prefix}payment/done/paid")).await?;
    let metadata = marker.holder().map(|holder| holder.metadata().as_bytes());
    assert_eq!(metadata, Some(REMEMBERED.as_bytes()));
    Ok(())
}
