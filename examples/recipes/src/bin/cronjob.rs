//! A program for a Kubernetes `CronJob`, which may start several pods for the same run. The
//! manifest is `cronjob.yaml`.
//!
//! To try it, run `JOB_NAME=invoices-1 cargo run -p recipes --bin cronjob` twice.

#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use leasehold::Capability;
use leasehold::recipes::{Job, Occurrence, Run};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("LOCKS_URL").unwrap_or_else(|_| "redis://127.0.0.1:6379".into());
    let locks = leasehold::connect(&url).await?;
    locks.require([Capability::CrossProcess])?; // rejects memory://, which replicas do not share
    let invoices = Job::builder(&locks, "invoices").build()?;

    // Kubernetes derives a Job's name from the CronJob and the scheduled time, so all pods of a run
    // see the same name.
    let run = std::env::var("JOB_NAME").map_err(|_| "set JOB_NAME, as cronjob.yaml does")?;
    // On an error the program exits with a failure status, and Kubernetes starts another pod.
    match invoices.run(Occurrence::named(run), async |_| send_invoices().await).await? {
        Run::Done(sent) => println!("sent {sent} invoices"),
        Run::Skipped(why) => println!("nothing to do: {why:?}"),
    }
    Ok(())
}

async fn send_invoices() -> Result<u32, leasehold::Error> {
    tokio::time::sleep(Duration::from_secs(5)).await; // … your work …
    Ok(42)
}
