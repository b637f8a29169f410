//! Runs a cleanup job every ten seconds from a plain loop.
//!
//! Set `LOCKS_URL` to the URL of a Redis server, then run `cargo run -p recipes --bin interval` in
//! several terminals.

#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use leasehold::recipes::{Job, Run, Schedule};

const PERIOD: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("LOCKS_URL").unwrap_or_else(|_| "redis://127.0.0.1:6379".into());
    let locks = leasehold::connect(&url).await?;
    // If a replica dies during a run, another takes over when the TTL expires.
    let clean_up = Job::builder(&locks, "clean-up").ttl(PERIOD / 2).build()?;

    let mut schedule = Schedule::every(PERIOD);
    loop {
        let due = schedule.next().await;
        match clean_up.run(due.clone(), async |_| delete_old_files().await).await {
            Ok(Run::Done(files)) => println!("{due}: deleted {files} files"),
            Ok(Run::Skipped(why)) => println!("{due}: {why:?}"),
            Err(error) => println!("{due}: {error}"), // a waiting replica will retry it
        }
    }
}

async fn delete_old_files() -> Result<u32, leasehold::Error> {
    tokio::time::sleep(Duration::from_secs(1)).await; // … your work …
    Ok(3)
}
