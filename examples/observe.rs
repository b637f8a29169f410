//! Monitors locks by collecting statistics with an `Observer` and logging with `tracing`.
//!
//! ```sh
//! cargo run --example observe
//! cargo run --example observe -- trace    # include renewals
//! ```

#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use leasehold::LockClient;
use leasehold::memory::MemoryProvider;
use leasehold::observe::{AcquireOutcome, Event, EventKind, HoldOutcome, Observer};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing_subscriber::filter::LevelFilter;

const WORKERS: u32 = 3;

/// The statistics. With a metrics library, each would be a counter or a histogram.
#[derive(Debug, Default)]
struct Totals {
    acquired: u32,
    waited: u32,
    waiting_time: Duration,
    lost: u32,
    released: u32,
    holding_time: Duration,
}

/// Publishes the totals on a watch channel, where other tasks can read or await them.
#[derive(Debug)]
struct Meter(watch::Sender<Totals>);

impl Observer for Meter {
    fn on_event(&self, event: &Event) {
        self.0.send_modify(|totals| match event.kind() {
            EventKind::Waiting { .. } => totals.waited += 1,
            EventKind::AcquireEnded {
                outcome: AcquireOutcome::Acquired { .. }, effort, ..
            } => {
                totals.acquired += 1;
                totals.waiting_time += effort.waited;
            }
            EventKind::HoldEnded { outcome: HoldOutcome::Lost(_), .. } => totals.lost += 1,
            EventKind::HoldEnded { held, .. } => {
                totals.released += 1;
                totals.holding_time += *held;
            }
            _ => {}
        });
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let level = std::env::args().nth(1).unwrap_or_else(|| "debug".into()).parse::<LevelFilter>();
    let level = level.map_err(|_| "invalid level: expected error, warn, info, debug or trace")?;
    tracing_subscriber::fmt().with_max_level(level).with_writer(std::io::stderr).init();

    let (sender, mut totals) = watch::channel(Totals::default());
    let store = MemoryProvider::new();
    let locks = LockClient::builder(store.clone()).observer(Meter(sender)).build()?;

    // Three workers contend for the same key.
    let workers: Vec<_> = (0..WORKERS).map(|_| tokio::spawn(work(locks.clone()))).collect();
    for worker in workers {
        worker.await??;
    }

    // One more lock is lost when another owner takes over its key.
    let unlucky = locks.lock("report").ttl(Duration::from_secs(1)).acquire().await?;
    store.take_over(unlucky.key())?;
    unlucky.lost().await;

    // Events are delivered on a separate thread, so wait for the observer to catch up.
    timeout(Duration::from_secs(5), locks.flush()).await?;
    let totals = totals.borrow_and_update();
    println!("acquired {}, after {:.0?} of waiting", totals.acquired, totals.waiting_time);
    println!("waited   {}", totals.waited);
    println!("released {}, after {:.0?} of holding", totals.released, totals.holding_time);
    println!("lost     {}", totals.lost);
    Ok(())
}

async fn work(locks: LockClient) -> leasehold::Result<()> {
    let guard = locks.lock("invoice/42").acquire().await?;
    sleep(Duration::from_millis(100)).await;
    guard.release().await?;
    Ok(())
}
