//! Leader election: one replica does the work, and another takes over if it stops or crashes.
//!
//! Set `LOCKS_URL` to the URL of a Redis server, then run `cargo run -p recipes --bin leader NAME`
//! in several terminals, each with a different name. Stop the leader with Ctrl-C, or kill it.

#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use leasehold::Capability;
use leasehold::recipes::{Election, Term};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("LOCKS_URL").unwrap_or_else(|_| "redis://127.0.0.1:6379".into());
    let locks = leasehold::connect(&url).await?;
    locks.require([Capability::CrossProcess])?; // rejects memory://, which replicas do not share
    let name = std::env::args().nth(1).ok_or("give this replica a name")?;
    let candidate = Election::new(&locks, "scheduler").candidate(&name)?;

    let mut states = candidate.watch_leader();
    tokio::spawn(async move {
        while states.changed().await.is_ok() {
            println!("leader: {:?}", states.borrow_and_update().leader());
        }
    });
    let stop = candidate.stop_token();
    tokio::spawn(async move {
        let _ = tokio::signal::ctrl_c().await;
        stop.cancel();
    });
    candidate.lead(work).await?;
    Ok(())
}

/// Works until the term is over. An error would end the program, and another replica would lead.
async fn work(term: Term) -> std::io::Result<()> {
    while !term.is_over() {
        println!("working, with fencing token {}", term.number());
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
            () = term.over() => {}
        }
    }
    Ok(())
}
