//! Holds many renewed locks for minutes: first at rest, then beside two busy loops.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::contender::{How, Library};
use crate::page::Page;
use crate::store::{Kind, Spent, Store};
use crate::team::Worker;
use crate::worker::{Counters, Order};

/// One process with its locks, on a server of its own.
struct Holder {
    name: String,
    locks: u32,
    /// The resident memory before the first lock.
    empty: u64,
    worker: Worker,
    store: Store,
}

impl Holder {
    fn start(kind: Kind, locks: u32) -> Result<Self> {
        let store = Store::start(kind, true)?;
        let mut worker = Worker::hire(&store.job(Library::Ours, How::Renewed))?;
        let empty = worker.ask(Order::Cycle(10))?.bytes;
        worker.ask(Order::Hold(locks))?;
        Ok(Self { name: format!("{}, {locks}", kind.name()), locks, empty, worker, store })
    }

    fn look(&mut self) -> Result<(Spent, Counters)> {
        Ok((self.store.spent()?, self.worker.ask(Order::Report)?))
    }

    /// Reports the time since an earlier look. Returns how many locks are lost.
    fn report(&mut self, page: &mut Page, (spent, counted): (Spent, Counters)) -> Result<usize> {
        let (server, client) = self.look()?;
        let seconds = (client.now - counted.now) as f64 / 1e9;
        let totals = [
            server.requests - spent.requests,
            server.commits - spent.commits,
            (server.wal_bytes - spent.wal_bytes) / 1e3,
            (server.cpu_nanos - spent.cpu_nanos) / 1e6,
            (client.cpu - counted.cpu) as f64 / 1e6,
        ];
        let rates = totals.map(|total| format!("{:.1}", total / seconds)).join(" | ");
        let bytes = client.bytes.saturating_sub(self.empty) / u64::from(self.locks);
        page.say(&format!("| {} | {rates} | {bytes} | {} |", self.name, client.lost))?;
        Ok(client.lost)
    }
}

pub(crate) fn main(folder: &Path, args: &[&str]) -> Result<()> {
    let numbers: Result<Vec<u32>, _> = args.iter().map(|word| word.parse()).collect();
    let (rest, busy, sizes) = match numbers.as_deref() {
        Ok([]) => (600, 300, &[10_000, 100_000][..]),
        Ok([rest, busy, sizes @ ..]) if !sizes.is_empty() && !sizes.contains(&0) => {
            (*rest, *busy, sizes)
        }
        _ => bail!(
            "give `hold` nothing, or the seconds at rest, the busy seconds, and numbers of locks"
        ),
    };
    let mut page =
        Page::begin(folder, if args.is_empty() { "hold.md" } else { "partial.other.md" })?;
    page.say(
        "# Scale: renewed locks over minutes\n\n[README](../../README.md#scale) has the method.",
    )?;
    let mut holders = Vec::new();
    for kind in Kind::ALL {
        for locks in sizes {
            holders.push(Holder::start(kind, *locks)?);
        }
    }
    // PostgreSQL publishes the counts of a session up to ten seconds late.
    thread::sleep(Duration::from_secs(12));
    let mut lost = 0;
    for (title, seconds, loops) in [("at rest", rest, 0), ("beside two busy loops", busy, 2)] {
        let before = holders.iter_mut().map(Holder::look).collect::<Result<Vec<_>>>()?;
        pass(Duration::from_secs(seconds.into()), loops);
        page.say(&format!(
            "\n## {seconds} s {title}\n\n| locks | requests/s | commits/s | WAL kB/s | server CPU ms/s \
             | client CPU ms/s | resident bytes/lock | lost |\n|---|{}",
            "---:|".repeat(7)
        ))?;
        for (holder, before) in holders.iter_mut().zip(before) {
            lost += holder.report(&mut page, before)?;
        }
    }
    if lost > 0 {
        page.fail("locks were lost")?;
    }
    page.end()
}

/// Lets time pass while so many threads keep a core busy.
fn pass(time: Duration, loops: usize) {
    let end = Instant::now() + time;
    thread::scope(|scope| {
        for _ in 0..loops {
            scope.spawn(|| while Instant::now() < end {});
        }
        thread::sleep(time);
    });
}
