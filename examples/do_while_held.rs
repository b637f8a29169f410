//! Uses `run` to hold a lock while a future executes. The lease is renewed for as long as the work
//! takes, and the future is dropped if the lock is lost.
//!
//! ```sh
//! cargo run --example do_while_held
//! ```

#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use leasehold::memory::{Fault, Faults, MemoryProvider, Verb};
use leasehold::{Lease, LockClient};
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let store = MemoryProvider::new();
    let faults = Faults::new();
    let locks = LockClient::builder(faults.around(store.clone())).ttl(TTL).build()?;

    println!("The work outlasts the {TTL:?} TTL, so the lease is renewed:");
    let pages = locks.lock("report/march").run(write_report).await?;
    println!("  done: {pages} pages, {} renewals", faults.count(Verb::Renew));

    println!("Another owner takes over the key, which the next renewal detects:");
    let outcome = locks.lock("report/april").run(|lease| async move {
        store.take_over(lease.key())?;
        Ok::<_, leasehold::Error>(write_report(lease).await)
    });
    stopped(outcome.await)?;

    println!("The store becomes unreachable, so the work stops before the lease expires:");
    faults.next(Verb::Renew, 100, Fault::unavailable());
    stopped(locks.lock("report/may").run(write_report).await)
}

/// The protected work. If the lock is lost, it is cancelled at its next `await`.
async fn write_report(lease: Lease) -> u32 {
    let pages = 5;
    for page in 1..=pages {
        sleep(TTL * 3 / 10).await;
        println!("  {}, page {page} of {pages}", lease.key());
    }
    pages
}

/// Checks that the lock was lost, and prints the reason.
fn stopped<T>(outcome: leasehold::Result<T>) -> Result<(), Box<dyn Error>> {
    match outcome {
        Ok(_) => Err("the work was finished without the lock".into()),
        Err(error) if error.is_lost() => {
            println!("  stopped: {error}");
            if let Some(cause) = error.source() {
                println!("  because: {cause}");
            }
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}
