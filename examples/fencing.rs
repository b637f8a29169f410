//! Shows fencing tokens stopping a writer, a reader and a permit holder that were each paused for
//! longer than their TTL.
//!
//! ```sh
//! cargo run --example fencing
//! ```
//!
//! No lease-based lock can protect against such a pause, because it may come right after the
//! holder's last check. The resource itself has to reject stale tokens. The `FencingGate`
//! documentation shows how to do that in SQL.

#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use leasehold::fencing::{FencingGate, StaleHolder};
use leasehold::memory::{ManualClock, MemoryProvider};
use leasehold::{FencingToken, LockClient, LockGuard};

/// The protected resource, which could be a service on another machine.
#[derive(Default)]
struct Ledger {
    gate: FencingGate,
    entries: Vec<String>,
}

impl Ledger {
    /// Checks the token and writes atomically, so that a later holder cannot write in between. Here
    /// `&mut self` guarantees that. In a database, use a transaction.
    fn write(&mut self, holder: &LockGuard, entry: &str) -> Result<(), Box<dyn Error>> {
        self.gate.admit(token(holder)?, holder.owner())?;
        self.entries.push(entry.into());
        Ok(())
    }

    fn read(&self, holder: &LockGuard) -> Result<String, Box<dyn Error>> {
        self.gate.admit_reader(token(holder)?, holder.owner())?;
        Ok(self.entries.join(", "))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let clock = ManualClock::new();
    let locks = LockClient::new(MemoryProvider::builder().clock(clock.clone()).build());
    writers(&locks, &clock).await?;
    readers(&locks, &clock).await?;
    seats(&locks, &clock).await
}

async fn writers(locks: &LockClient, clock: &ManualClock) -> Result<(), Box<dyn Error>> {
    let mut ledger = Ledger::default();
    let first = locks.lock("ledger").ttl(Duration::from_secs(30)).acquire().await?;
    println!("holder 1 has token {}", token(&first)?);
    first.check(Duration::from_secs(20))?;
    println!("holder 1 checks: at least 20 s left, time to write ...");
    clock.jump(Duration::from_secs(31));
    println!("... and is paused for 31 s, longer than its TTL");

    let second = locks.lock("ledger").acquire().await?;
    println!("holder 2 has token {}", token(&second)?);
    ledger.write(&second, "closed by holder 2")?;
    println!("holder 2 writes");
    expect_rejected("holder 1 writes", ledger.write(&first, "closed by holder 1"))?;
    println!("the ledger says: {}", ledger.read(&second)?);
    second.release().await?;
    Ok(())
}

async fn readers(locks: &LockClient, clock: &ManualClock) -> Result<(), Box<dyn Error>> {
    let mut ledger = Ledger::default();
    let writer = locks.lock("ledger").ttl(Duration::from_secs(30)).acquire().await?;
    clock.jump(Duration::from_secs(31));
    let reader = locks.lock("ledger").shared().ttl(Duration::from_secs(30)).acquire().await?;
    ledger.read(&reader)?;
    expect_rejected("a paused writer writes during a later read", ledger.write(&writer, "late"))?;
    clock.jump(Duration::from_secs(31));
    let next = locks.lock("ledger").acquire().await?;
    ledger.write(&next, "half of an entry")?;
    expect_rejected("a paused reader reads during a later write", ledger.read(&reader))?;
    next.release().await?;
    Ok(())
}

/// Permit holders work concurrently, so a larger token does not make a smaller one stale. Each seat
/// (one of the semaphore's numbered slots) therefore needs its own gate.
async fn seats(locks: &LockClient, clock: &ManualClock) -> Result<(), Box<dyn Error>> {
    let printers = [FencingGate::new(), FencingGate::new()];
    let print = |permit: &LockGuard| -> Result<(), Box<dyn Error>> {
        let seat = usize::try_from(permit.seat().ok_or("a permit has a seat")?)?;
        println!("token {} prints on printer {seat}", token(permit)?);
        Ok(printers[seat].admit(token(permit)?, permit.owner())?)
    };

    let short = Duration::from_secs(30);
    let paused = locks.semaphore("printers", 2).ttl(short).acquire().await?;
    let other = locks.semaphore("printers", 2).ttl(short * 10).acquire().await?;

    // The first permit expires, and its seat goes to the next holder.
    clock.jump(Duration::from_secs(31));
    let next = locks.semaphore("printers", 2).ttl(short).acquire().await?;
    print(&next)?;
    print(&other)?;
    expect_rejected("the earlier holder of printer 0 prints", print(&paused))?;

    next.release().await?;
    other.release().await?;
    Ok(())
}

/// Checks that a stale holder was rejected, and prints the reason.
fn expect_rejected<T>(what: &str, result: Result<T, Box<dyn Error>>) -> Result<(), Box<dyn Error>> {
    match result {
        Err(error) if error.is::<StaleHolder>() => {
            println!("{what} and is rejected: {error}");
            Ok(())
        }
        Err(error) => Err(error),
        Ok(_) => Err("a stale holder was admitted".into()),
    }
}

/// Returns the fencing token to send with a request.
fn token(guard: &LockGuard) -> Result<FencingToken, &'static str> {
    guard.fencing_token().ok_or("this provider has no fencing")
}
