//! Writes a report every minute, on the minute. Every replica runs the scheduler, but only one
//! writes each report.
//!
//! Set `LOCKS_URL` to the URL of a Redis server, then run `cargo run -p recipes --bin cron` in
//! several terminals.

#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use leasehold::recipes::{Job, Occurrence, Run};
use tokio_cron_scheduler::{Job as Tick, JobScheduler};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("LOCKS_URL").unwrap_or_else(|_| "redis://127.0.0.1:6379".into());
    let locks = leasehold::connect(&url).await?;
    let report = Job::builder(&locks, "report").at_most(MINUTE * 10).build()?;

    let tick = Tick::new_async("0 * * * * *", move |_, _| {
        let report = report.clone();
        Box::pin(async move {
            // The scheduler does not pass the scheduled time, so round down to the minute.
            let due = Occurrence::every(MINUTE);
            match report.run(due.clone(), async |_| write_report().await).await {
                Ok(Run::Done(pages)) => println!("{due}: wrote {pages} pages"),
                Ok(Run::Skipped(why)) => println!("{due}: {why:?}"),
                Err(error) => println!("{due}: {error}"),
            }
        })
    })?;
    let mut scheduler = JobScheduler::new().await?;
    scheduler.add(tick).await?;
    scheduler.start().await?;
    tokio::signal::ctrl_c().await?;
    scheduler.shutdown().await?;
    Ok(())
}

async fn write_report() -> Result<u32, leasehold::Error> {
    tokio::time::sleep(Duration::from_secs(2)).await; // … your work …
    Ok(12)
}
