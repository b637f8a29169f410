//! Writes a report every ten seconds. Every replica serves the job, but only one writes each
//! report, and another takes over if that one is stopped or killed.
//!
//! Set `LOCKS_URL` to the URL of a Redis server, then run `cargo run -p recipes --bin cron` in
//! several terminals.

#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::time::Duration;

use leasehold::recipes::{Job, JobRun, Schedule};
use leasehold::{CancellationToken, Capability};

#[tokio::main]
async fn main() -> leasehold::Result<()> {
    let url = std::env::var("LOCKS_URL").unwrap_or_else(|_| "redis://127.0.0.1:6379".into());
    let locks = leasehold::connect(&url).await?;
    locks.require([Capability::CrossProcess])?; // rejects memory://, which replicas do not share

    let shutdown = CancellationToken::new();
    let report = Job::builder(&locks, "report")
        .ttl(Duration::from_secs(5)) // how long a crash blocks the job
        .at_most(Duration::from_secs(60))
        .cancelled_by(shutdown.clone(), Duration::from_secs(5))
        .build()?;
    tokio::spawn(async move {
        let _ = tokio::signal::ctrl_c().await;
        shutdown.cancel();
    });
    report.serve(Schedule::cron("*/10 * * * * *", "Europe/Berlin")?, write_report).await
}

async fn write_report(run: JobRun) -> std::io::Result<()> {
    tokio::time::sleep(Duration::from_secs(2)).await; // … your work …
    println!("wrote the report for {} at attempt {}", run.occurrence(), run.attempt());
    Ok(())
}
