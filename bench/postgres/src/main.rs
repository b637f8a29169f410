//! Measures the locks of `lock-postgres` beside plain statements and another crate. Prints the
//! tables, and writes them to `results/postgres.md`.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line program speaks through its standard streams"
)]

mod contender;
mod measure;
mod page;
mod record;
mod relay;
mod server;

// These are files of the benchmarks with Redis, which use more of them. They are included by path,
// because a dependency on that package would compile every library that it compares.
#[allow(dead_code, reason = "the benchmarks with Redis use the rest")]
#[path = "../../src/cast.rs"]
mod cast;
#[allow(dead_code, reason = "the benchmarks with Redis use the rest")]
#[path = "../../src/clock.rs"]
mod clock;
#[allow(dead_code, reason = "the benchmarks with Redis use the rest")]
#[path = "../../src/server.rs"]
mod redis;
#[allow(dead_code, reason = "the benchmarks with Redis use the rest")]
#[path = "../../src/stats.rs"]
mod stats;
#[allow(dead_code, reason = "the benchmarks with Redis use the rest")]
#[path = "../../src/turn.rs"]
mod turn;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use contender::{Client, Kind};
use measure::{JAIN, MEDIAN, TURNS};
use page::Page;
use record::{Record, goal, ratio, rounds};
use server::Postgres;

/// The connections of each pool if nobody waits. It is the default of both crates.
const POOL: usize = 10;
/// The connections of each pool under contention, so that every waiter can occupy one.
const POOL_OF_WAITERS: usize = 16;

const DELAY: Duration = Duration::from_micros(500);

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    let folder = std::env::var_os("CARGO_MANIFEST_DIR")
        .map_or_else(|| "bench/postgres".into(), PathBuf::from);
    let mut page = Page::begin(&folder.join("../results"), "postgres.md")?;
    page.say(&format!(
        "# Locks in PostgreSQL\n\n{}; {} cores. A number is the median over the rounds, followed by the \
         smallest – the largest. [README](../README.md#postgresql) describes how each is measured.",
        server::version()?,
        std::thread::available_parallelism()?,
    ))?;
    for durable in [true, false] {
        let server = Postgres::start(durable)?;
        let url = url(server.port);
        page.say(&format!("\n# {}", if durable { "Durable commits" } else { "`fsync=off`" }))?;
        on(&mut page, &url).await?;
        if !durable {
            through_a_relay(&mut page, server.port).await?;
        }
    }
    page.end()
}

fn url(port: u16) -> String {
    format!("postgres://postgres@127.0.0.1:{port}/postgres")
}

/// Measures every contender on one server.
async fn on(page: &mut Page, url: &str) -> Result<()> {
    use Kind::{Advisory, AdvisoryWithToken, DistributedLock, Ours, Raw};
    let everybody = [Ours, Raw, DistributedLock, Advisory];
    let who_waits = [Ours, DistributedLock, Advisory, AdvisoryWithToken];

    let mut records = connect(url, &everybody, 1, POOL).await?;
    rounds(page, "One task on its own key", &mut records, 15, measure::alone).await?;
    goal(page, "p50 of ours / raw ≤ 1.15", &ratio(&records, Raw, MEDIAN), |ratio| ratio <= 1.15)?;

    rounds(page, "64 tasks on 64 keys", &mut records, 7, measure::own_keys).await?;

    for clients in [1, 2] {
        let mut records = connect(url, &who_waits, clients, POOL_OF_WAITERS / clients).await?;
        let title = format!("16 tasks on one key, clients: {clients}");
        rounds(page, &title, &mut records, 7, measure::one_key).await?;
        for other in [DistributedLock, Advisory, AdvisoryWithToken] {
            let what = format!("turns/s of ours / {} > 1", other.name());
            goal(page, &what, &ratio(&records, other, TURNS), |ratio| ratio > 1.0)?;
        }
        goal(page, "Jain's index of ours ≥ 0.99", &records[0].values(JAIN), |jain| jain >= 0.99)?;
    }

    let mut records = connect(url, &who_waits, 2, POOL).await?;
    rounds(page, "Hand-off between two clients", &mut records, 5, measure::hand_off).await
}

/// Measures our locks over a network that takes half a millisecond each way.
async fn through_a_relay(page: &mut Page, postgres: u16) -> Result<()> {
    let server = redis::Server::start()?;
    let mut records = Vec::new();
    for (name, port, delay) in [
        ("Redis", server.port(), None),
        ("PostgreSQL", postgres, None),
        ("Redis, relay", server.port(), Some(DELAY)),
        ("PostgreSQL, relay", postgres, Some(DELAY)),
    ] {
        let port = delay.map_or(Ok(port), |delay| relay::relay(port, delay))?;
        let redis = name.starts_with("Redis");
        let url = if redis { format!("redis://127.0.0.1:{port}/") } else { url(port) };
        let clients = vec![Arc::new(Client::ours(&url).await?)];
        records.push(Record { name, clients, rounds: Vec::new() });
    }
    rounds(page, "Ours over a network", &mut records, 9, measure::alone).await
}

/// Connects so many clients of each kind.
async fn connect(url: &str, kinds: &[Kind], clients: usize, pool: usize) -> Result<Vec<Record>> {
    let mut records = Vec::new();
    for kind in kinds {
        let mut connected = Vec::new();
        for _ in 0..clients {
            connected.push(Arc::new(Client::connect(*kind, url, pool).await?));
        }
        records.push(Record { name: kind.name(), clients: connected, rounds: Vec::new() });
    }
    Ok(records)
}
