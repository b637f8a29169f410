//! The curves, and how a point of each is measured.

use std::rc::Rc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::contender::{How, Library};
use crate::store::{Kind, Store};
use crate::team::Worker;
use crate::worker::{Counters, Job, Order};

/// Measures one round of one point, in µs.
pub(crate) type Probe = Box<dyn FnMut() -> Result<f64>>;

pub(crate) struct Curve {
    pub(crate) name: &'static str,
    /// What grows, and what is measured.
    pub(crate) x: &'static str,
    pub(crate) y: &'static str,
    pub(crate) sizes: &'static [u32],
    pub(crate) rounds: usize,
    /// Whether client and server take turns, so that they run on one core.
    pub(crate) one_core: bool,
    /// Each store, with the fastest other crate that can do this, and the largest size that it can.
    pub(crate) stores: &'static [(Kind, Library, u32)],
    /// Prepares a server for a size.
    pub(crate) prepare: fn(&Store, u32) -> Result<()>,
    pub(crate) probe: fn(Rc<Store>, Library, u32) -> Result<Probe>,
}

const ANY: u32 = u32::MAX;
const RSLOCK: (Kind, Library, u32) = (Kind::Redis, Library::Rslock, ANY);
const ON_REDIS: (Kind, Library, u32) = (Kind::Redis, Library::DistributedLock, ANY);
const ADVISORY: (Kind, Library, u32) = (Kind::Postgres, Library::DistributedLock, ANY);
/// Each advisory lock that is held occupies a connection.
const ADVISORY_HELD: (Kind, Library, u32) = (Kind::Postgres, Library::DistributedLock, 100);

const KEYS: Curve = Curve {
    name: "keys",
    x: "keys held",
    y: "µs per cycle on another key",
    sizes: &[100, 1_000, 10_000, 100_000, 1_000_000],
    rounds: 15,
    one_core: true,
    stores: &[RSLOCK, ADVISORY_HELD],
    prepare: Store::fill,
    probe: |store, library, size| {
        let held = if library == Library::DistributedLock { size } else { 0 };
        Ok(cycles(holding(&store, library, How::Plain, held)?, 100))
    },
};

const WAITERS: Curve = Curve {
    name: "waiters",
    x: "waiters in one process",
    y: "µs per turn",
    sizes: &[1, 10, 100, 1_000, 10_000],
    rounds: 3,
    one_core: true,
    stores: &[RSLOCK, ADVISORY],
    prepare: |_, _| Ok(()),
    probe: |store, library, size| {
        Ok(Box::new(move || compete(&store.job(library, How::Plain), 1, size + 1)))
    },
};

pub(crate) const ALL: &[Curve] = &[
    KEYS,
    WAITERS,
    Curve {
        name: "processes",
        x: "processes on one key",
        sizes: &[1, 2, 4, 16, 64],
        one_core: false,
        probe: |store, library, size| {
            Ok(Box::new(move || {
                compete(&Job { pool: 2, ..store.job(library, How::Plain) }, size, 1)
            }))
        },
        ..WAITERS
    },
    Curve {
        name: "readers",
        x: "readers of one key",
        y: "µs per cycle of one more reader",
        sizes: &[1, 10, 100, 1_000],
        stores: &[ON_REDIS, ADVISORY_HELD],
        prepare: |_, _| Ok(()),
        probe: |store, library, size| Ok(cycles(holding(&store, library, How::Shared, size)?, 50)),
        ..KEYS
    },
    Curve {
        name: "renewed",
        x: "locks renewed by one process",
        y: "µs of CPU per lock and second, client and server",
        sizes: &[100, 1_000, 10_000, 100_000],
        rounds: 1,
        one_core: false,
        stores: &[ON_REDIS, ADVISORY_HELD],
        probe: |store, library, size| Ok(Box::new(move || renew(&store, library, size))),
        ..WAITERS
    },
    Curve {
        name: "transaction",
        x: "cycles since a long transaction began",
        y: "µs per cycle",
        sizes: &[100, 1_000, 18_000, 50_000],
        rounds: 7,
        stores: &[ADVISORY],
        prepare: |store, _| store.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"),
        probe: |store, library, size| {
            let mut worker = holding(&store, library, How::Plain, 0)?;
            worker.ask(Order::Cycle(size))?;
            Ok(cycles(worker, 100))
        },
        ..KEYS
    },
];

/// Starts a worker that holds so many locks.
fn holding(store: &Store, library: Library, how: How, locks: u32) -> Result<Worker> {
    let mut job = store.job(library, how);
    if library == Library::DistributedLock {
        job.pool += locks;
    }
    let mut worker = Worker::hire(&job)?;
    worker.ask(Order::Hold(locks))?;
    Ok(worker)
}

/// Measures the mean of so many cycles.
fn cycles(mut worker: Worker, count: u32) -> Probe {
    Box::new(move || {
        let before = worker.ask(Order::Cycle(10))?;
        let after = worker.ask(Order::Cycle(count))?;
        Ok((after.now - before.now) as f64 / 1e3 / f64::from(count))
    })
}

/// Measures the time per turn of tasks that ask for one key again and again.
fn compete(job: &Job, processes: u32, tasks: u32) -> Result<f64> {
    let mut team = (0..processes).map(|_| Worker::hire(job)).collect::<Result<Vec<_>>>()?;
    let mut ask =
        |order| team.iter_mut().map(|worker| worker.ask(order)).collect::<Result<Vec<_>>>();
    ask(Order::Compete(tasks))?;
    sleep(Duration::from_micros((200_000 + 300 * tasks).into())); // the first attempts
    let (began, mut before) = (Instant::now(), ask(Order::Report)?);
    // A new session of PostgreSQL compiles each function, and plans each statement six times.
    let is_cold = |all: &[Counters]| all.iter().any(|one| one.turns < 12);
    while job.url.starts_with("postgres") && is_cold(&before) && began.elapsed().as_secs() < 20 {
        sleep(Duration::from_millis(200));
        before = ask(Order::Report)?;
    }
    sleep(Duration::from_millis(700));
    let both = before.into_iter().zip(ask(Order::Report)?);
    let rate: f64 =
        both.map(|(from, to)| (to.turns - from.turns) as f64 / (to.now - from.now) as f64).sum();
    ensure!(rate > 0.0, "nobody had a turn");
    Ok(1e-3 / rate)
}

/// Measures the CPU time of renewals over one interval of the default ttl.
fn renew(store: &Store, library: Library, locks: u32) -> Result<f64> {
    let mut worker = holding(store, library, How::Renewed, locks)?;
    sleep(Duration::from_secs(3)); // no lock is renewed earlier
    let (server, client) = (store.spent()?, worker.ask(Order::Report)?);
    sleep(Duration::from_secs(10));
    let after = worker.ask(Order::Report)?;
    ensure!(after.lost == 0, "{} locks were lost", after.lost);
    let cpu = store.spent()?.cpu_nanos - server.cpu_nanos + (after.cpu - client.cpu) as f64;
    Ok(cpu * 1e6 / (after.now - client.now) as f64 / f64::from(locks))
}
