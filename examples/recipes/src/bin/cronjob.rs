//! The program of a Kubernetes `CronJob`, which may start several pods for one run. `cronjob.yaml`
//! is its manifest.
//!
//! To try it: `JOB_NAME=invoices-1 cargo run -p recipes --bin cronjob`, twice.

#![allow(clippy::print_stdout, reason = "it shows what happens")]

use std::error::Error;
use std::time::Duration;

use lock_core::registry::ProviderRegistry;
use lock_recipes::{Job, Occurrence, Run};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("LOCKS_URL").unwrap_or_else(|_| "redis://127.0.0.1:6379".into());
    let locks = ProviderRegistry::new().register(lock_redis::factory())?.connect(&url).await?;
    let invoices = Job::builder(&locks, "invoices").build()?;

    // Kubernetes names a Job after the CronJob and the scheduled time, so all pods of a run have
    // the same name here.
    let run = std::env::var("JOB_NAME").map_err(|_| "set JOB_NAME, as cronjob.yaml does")?;
    // An error ends the program with a failure, and Kubernetes starts another pod.
    match invoices.run(Occurrence::named(run), async |_| send_invoices().await).await? {
        Run::Done(sent) => println!("sent {sent} invoices"),
        Run::Skipped(why) => println!("nothing to do: {why:?}"),
    }
    Ok(())
}

async fn send_invoices() -> Result<u32, lock_core::Error> {
    tokio::time::sleep(Duration::from_secs(5)).await; // … your work …
    Ok(42)
}
