//! Replicas that use `Job::serve`, and the status of their jobs.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use lock_core::observe::{Event, EventKind, Observer, RecipeEvent};
use lock_core::{LockClient, LockProvider};
use lock_recipes::{CatchUp, Job, JobRun, Schedule};

use crate::Result;
use crate::replica::Replica;

impl Observer for Replica {
    fn on_event(&self, event: &Event) {
        let what = match event.kind() {
            EventKind::Recipe(RecipeEvent::JobRun { outcome, .. }) => outcome.name().to_owned(),
            EventKind::Recipe(RecipeEvent::JobMissed { count }) => format!("missed {count}"),
            _ => return,
        };
        self.note(event.key().as_str(), &format!("event:{what}"));
    }
}

impl Replica {
    /// Serves the report, as the successor of [`run_in_a_loop`](Self::run_in_a_loop).
    pub(crate) async fn serve_report(&self, client: &LockClient) -> Result {
        let job = self.report(client).backoff(self.period, self.period).build()?;
        self.note("-", "ready");
        let work = async |run: JobRun| self.write_report(run.occurrence(), run.lease()).await;
        Ok(job.serve(Schedule::every(self.period), work).await?)
    }

    /// Serves one unreliable job for each way of catching up.
    pub(crate) async fn serve_unreliable(&self, provider: Arc<dyn LockProvider>) -> Result {
        let client = LockClient::builder(provider).observer(self.clone()).build()?;
        let serve = async |name, catch_up| {
            let job = Job::builder(&client, name)
                .catch_up(catch_up)
                .ttl(4 * self.period)
                .backoff(self.period / 5, self.period)
                .start_within(12 * self.period)
                .cancelled_by(self.shutdown.clone(), self.period)
                .build()?;
            job.serve(Schedule::every(self.period), |run| self.unreliable(name, run)).await
        };
        self.note("-", "ready");
        tokio::try_join!(serve("latest", CatchUp::Latest), serve("all", CatchUp::All))?;
        client.flush().await;
        Ok(())
    }

    /// Does work that is sometimes slow, sometimes needs a retry and sometimes never succeeds.
    async fn unreliable(&self, job: &'static str, run: JobRun) -> Result {
        let number =
            run.scheduled().duration_since(UNIX_EPOCH)?.as_millis() / self.period.as_millis();
        let execution = self.start(job, run.occurrence(), run.lease());
        let length = if number.is_multiple_of(31) { 3 * self.period } else { self.period / 5 };
        if tokio::time::timeout(length, run.stopping()).await.is_ok() {
            execution.end("stopped");
            return Err("stopped".into());
        }
        if number.is_multiple_of(23) || number.is_multiple_of(7) && run.attempt() == 1 {
            execution.end("failed");
            return Err("failed on purpose".into());
        }
        execution.end("done");
        // Gives the test time to strike between the work and its record. This blocks, so that work
        // that the journal shows as done cannot be dropped any more.
        std::thread::sleep(Duration::from_millis(30));
        Ok(())
    }
}

/// Prints the counters of a job, its next occurrence in milliseconds, and the name of the one that
/// is pending or else `-`. Prints nothing if the job has no record.
pub(crate) async fn print_status(client: &LockClient, job: &str) -> Result {
    let Some(status) = Job::builder(client, job).build()?.status().await? else { return Ok(()) };
    let next = status.next.ok_or("no next occurrence")?.duration_since(UNIX_EPOCH)?.as_millis();
    let pending = status.running.or(status.retry_at.and(status.last));
    let pending = pending.and_then(|run| run.occurrence).unwrap_or_else(|| "-".into());
    println!("{} {} {} {next} {pending}", status.succeeded, status.failed, status.missed);
    Ok(())
}
