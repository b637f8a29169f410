//! A template for unit-testing code that takes locks, using an in-memory store, a manual clock and
//! fault injection.
//!
//! ```sh
//! cargo test --example unit_testing
//! cargo run --example unit_testing     # the same scenarios, with output
//! ```

#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use leasehold::clock::Clock;
use leasehold::memory::{Fault, Faults, ManualClock, MemoryProvider, Verb};
use leasehold::{LockClient, Result};

// --- The code under test, which takes a `LockClient` and does not depend on a particular store.

#[derive(Debug, PartialEq)]
enum Night {
    Done,
    Skipped,
    Stopped,
}

/// Runs the nightly job, unless another instance is already running it.
async fn nightly(locks: &LockClient, job: impl Future<Output = ()>) -> Result<Night> {
    let minute = Duration::from_secs(60);
    match locks.lock("nightly").ttl(minute).no_wait().run(|_lease| job).await {
        Ok(()) => Ok(Night::Done),
        Err(error) if error.is_contended() => Ok(Night::Skipped),
        Err(error) if error.is_lost() => Ok(Night::Stopped),
        Err(error) => Err(error),
    }
}

// --- The fixture shared by all tests.

struct Fixture {
    clock: ManualClock,
    faults: Faults,
    locks: LockClient,
    /// How many steps the job has completed.
    steps: AtomicU32,
}

impl Fixture {
    fn new() -> Self {
        let clock = ManualClock::new();
        let faults = Faults::new();
        let store = MemoryProvider::builder().clock(clock.clone()).build();
        let locks = LockClient::new(faults.around(store));
        Self { clock, faults, locks, steps: AtomicU32::new(0) }
    }

    /// A one-hour job, in 360 steps of ten seconds.
    async fn job(&self) {
        for _ in 0..360 {
            self.clock.sleep(Duration::from_secs(10)).await;
            self.steps.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Runs the code under test while advancing the clock by an hour.
    async fn night(&self) -> Result<Night> {
        let hour = self.clock.advance(Duration::from_hours(1));
        tokio::join!(nightly(&self.locks, self.job()), hour).0
    }

    fn steps(&self) -> u32 {
        self.steps.load(Ordering::Relaxed)
    }
}

// --- The scenarios. In your crate these would be the tests. Here `main` also runs them.

/// A one-minute lease is renewed throughout a one-hour job, without any real waiting.
async fn an_hour_of_work_is_done_in_no_time() -> Result<()> {
    let fixture = Fixture::new();
    assert_eq!(fixture.night().await?, Night::Done);
    assert_eq!(fixture.steps(), 360);
    assert!(fixture.faults.count(Verb::Renew) >= 150, "about every third of the minute");
    Ok(())
}

/// The job does not start if another instance holds the lock.
async fn the_job_is_skipped_when_another_holds_the_lock() -> Result<()> {
    let fixture = Fixture::new();
    let _other = fixture.locks.lock("nightly").acquire().await?;
    assert_eq!(fixture.night().await?, Night::Skipped);
    assert_eq!(fixture.steps(), 0);
    Ok(())
}

/// If renewals keep failing, the job stops before the lease expires and another instance can take
/// over.
async fn a_lost_lock_stops_the_job() -> Result<()> {
    let fixture = Fixture::new();
    fixture.faults.next(Verb::Renew, 100, Fault::unavailable());
    assert_eq!(fixture.night().await?, Night::Stopped);
    assert_eq!(fixture.steps(), 5, "50 of 60 seconds");
    Ok(())
}

/// Three consecutive renewal failures do not lose the lock, because a retry succeeds in time.
async fn a_short_outage_does_not_stop_the_job() -> Result<()> {
    let fixture = Fixture::new();
    fixture.faults.next(Verb::Renew, 3, Fault::unavailable());
    assert_eq!(fixture.night().await?, Night::Done);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    an_hour_of_work_is_done_in_no_time().await?;
    println!("ok: an hour of work is done in no time");
    the_job_is_skipped_when_another_holds_the_lock().await?;
    println!("ok: the job is skipped when another holds the lock");
    a_lost_lock_stops_the_job().await?;
    println!("ok: a lost lock stops the job");
    a_short_outage_does_not_stop_the_job().await?;
    println!("ok: a short outage does not stop the job");
    Ok(())
}

#[cfg(test)]
mod tests {
    use leasehold::Result;

    // `tokio::test` is single-threaded, which lets `ManualClock::advance` run every woken task
    // before moving on.

    #[tokio::test]
    async fn an_hour_of_work_is_done_in_no_time() -> Result<()> {
        super::an_hour_of_work_is_done_in_no_time().await
    }

    #[tokio::test]
    async fn the_job_is_skipped_when_another_holds_the_lock() -> Result<()> {
        super::the_job_is_skipped_when_another_holds_the_lock().await
    }

    #[tokio::test]
    async fn a_lost_lock_stops_the_job() -> Result<()> {
        super::a_lost_lock_stops_the_job().await
    }

    #[tokio::test]
    async fn a_short_outage_does_not_stop_the_job() -> Result<()> {
        super::a_short_outage_does_not_stop_the_job().await
    }
}
