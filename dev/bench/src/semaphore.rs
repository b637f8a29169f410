//! Measures how well the permits of a semaphore are used over a slow link.

use std::ops::Range;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use crate::Options;
use crate::library::{Claim, Library};
use crate::machine::hardware;
use crate::relay::{self, Link};
use crate::scenario::one_of;
use crate::store::{self, Server};
use crate::team::{self, Worker};
use crate::turn::{Turn, after, now, seconds, time_until, verify_limit};
use crate::worker::{Load, Order};

/// The word that selects a store, how to start it, and its [`Link::request_mark`].
type Store = (&'static str, fn() -> Server, Option<&'static [u8]>);

const STORES: [Store; 4] = [
    ("redis", store::start_redis, Some(b"EVALSHA")),
    // The message `Sync`, which ends a statement.
    ("postgres", || store::start_postgres("fsync=on"), Some(b"S\0\0\0\x04")),
    ("mysql", store::start_mysql, None),
    // The type and flags of a `HEADERS` frame, and the start of its stream's number.
    ("etcd", store::start_etcd, Some(b"\x01\x04\0")),
];

/// The number of clients, and of tasks in each.
type Shape = (u32, u32);

struct Test {
    name: &'static str,
    shapes: &'static [Shape],
    /// Returns the cells for the result, the requests per turn and the clients' shares.
    measure: fn(&mut Trial<'_>) -> Result<String>,
}

const TESTS: [Test; 4] = [
    Test { name: "busy", shapes: &[(1, 200), (4, 50)], measure: busy },
    Test { name: "waiters", shapes: &[(1, 50)], measure: waiters },
    Test { name: "newcomers", shapes: &[(1, 50)], measure: newcomers },
    Test { name: "pool", shapes: &[(3, 10)], measure: pool },
];

struct Settings {
    /// If empty, each test uses its own.
    shapes: Vec<Shape>,
    permits: u32,
    delay: Duration,
    hold_ms: u32,
}

/// One row's clients, which share a key that no other row uses.
struct Trial<'a> {
    settings: &'a Settings,
    program: &'a Path,
    url: &'a str,
    team: Vec<Worker>,
    load: Load,
    errors: usize,
}

pub(crate) fn run(options: &Options, words: &[&str]) -> Result<()> {
    let settings = parse(words)?;
    let every_store = !STORES.iter().any(|(name, ..)| words.contains(name));
    let every_test = !TESTS.iter().any(|test| words.contains(&test.name));
    let mut rows = Vec::new();
    for test in TESTS.iter().filter(|test| every_test || words.contains(&test.name)) {
        let shapes = if settings.shapes.is_empty() { test.shapes } else { &settings.shapes };
        rows.extend(shapes.iter().map(|&shape| (test, shape)));
    }

    println!(
        "| Store | Test | Clients × tasks | Build | Result | Requests per turn | Shares | Errors |\n\
         |---|---|---|---|--:|--:|--:|--:|"
    );
    for (name, start, request_mark) in STORES {
        if !every_store && !words.contains(&name) {
            continue;
        }
        // Separate servers, so that each build runs against the schema that it creates.
        let servers: Vec<_> = options.builds.iter().map(|_| start()).collect();
        for (&(test, shape), key) in rows.iter().zip(1_000_000..) {
            for (build, server) in options.builds.iter().zip(&servers) {
                let url =
                    relay::reroute(&server.url, Link { delay: settings.delay, request_mark })?;
                let mut trial = Trial::start(&settings, &build.program, &url, shape, key)?;
                let cells = (test.measure)(&mut trial)?;
                let (clients, tasks) = shape;
                let row = format!("{name} | {} | {clients} × {tasks} | {}", test.name, build.name);
                println!("| {row} | {cells} | {} |", trial.errors);
            }
        }
    }
    let Settings { permits, delay, hold_ms, .. } = settings;
    println!(
        "\n{permits} permits, holds of {hold_ms} ms, {delay:?} per round trip; {}.",
        hardware()?
    );
    Ok(())
}

fn parse(words: &[&str]) -> Result<Settings> {
    let mut settings = Settings {
        shapes: Vec::new(),
        permits: 50,
        delay: Duration::from_millis(20),
        hold_ms: 400,
    };
    let stores = STORES.map(|(name, ..)| name);
    for word in words {
        let number = |text: &str| {
            let number = text.parse::<u32>().ok().filter(|&number| number > 0);
            number.with_context(|| format!("`{text}` in `{word}` is not a whole number above 0"))
        };
        match (word.split_once('='), word.split_once('x')) {
            (Some(("permits", value)), _) => settings.permits = number(value)?,
            (Some(("delay", value)), _) => {
                settings.delay = Duration::from_millis(number(value)?.into());
            }
            (Some(("hold", value)), _) => settings.hold_ms = number(value)?,
            (None, Some((clients, tasks))) => {
                settings.shapes.push((number(clients)?, number(tasks)?));
            }
            _ if stores.contains(word) || TESTS.iter().any(|test| test.name == *word) => {}
            _ => bail!("unknown word `{word}`; see `--help`. The stores are {}", stores.join(", ")),
        }
    }
    Ok(settings)
}

/// Every task keeps taking a permit. The result is the share of the permits' time that is used.
fn busy(trial: &mut Trial<'_>) -> Result<String> {
    let hold = Duration::from_millis(trial.load.hold_ms);
    let lead = (5 * hold).max(50 * trial.settings.delay).max(Duration::from_millis(500));
    let window = after(lead)..after(3 * lead);
    trial.send(window.end, Order::KeepBusy)?;

    let [before, later] = [window.start, window.end].map(|time| {
        sleep(time_until(time));
        relay::requests()
    });
    let mut turns = trial.receive()?;
    let in_use = 100.0 * mean_holders(&turns, &window) / f64::from(trial.capacity());

    turns.retain(|turn| window.contains(&turn.entered));
    ensure!(!turns.is_empty(), "no task got a permit");
    let requests = f64::from(later - before) / turns.len() as f64;
    Ok(format!("{in_use:.0}% in use | {requests:.2} | {}", trial.shares(&turns)))
}

/// Like [`busy`], but each turn takes up to three tenths of the permits.
fn pool(trial: &mut Trial<'_>) -> Result<String> {
    let limit = trial.settings.permits;
    trial.load.claim = Claim::Permits { limit, count: (limit * 3 / 10).max(1) };
    busy(trial)
}

/// Every task waits for a writer, which then releases the key.
fn waiters(trial: &mut Trial<'_>) -> Result<String> {
    let mut writer = Worker::start(trial.program, Library::Leasehold, trial.url)?;
    writer.call(Order::Acquire(trial.load.common_key))?;
    let settling = Duration::from_secs(1) + 100 * trial.settings.delay;
    trial.fill(settling, || {
        sleep(settling);
        let release = writer.call(Order::Release)?;
        Ok(release.first().context("the writer had no turn")?.done)
    })
}

/// Every task arrives at a free semaphore at once.
fn newcomers(trial: &mut Trial<'_>) -> Result<String> {
    let arrival = now();
    trial.fill(Duration::ZERO, || Ok(arrival))
}

impl<'a> Trial<'a> {
    fn start(
        settings: &'a Settings,
        program: &'a Path,
        url: &'a str,
        (clients, tasks): Shape,
        common_key: u32,
    ) -> Result<Self> {
        let claim = one_of(settings.permits);
        let mut team = team::start(clients, program, Library::Leasehold, url)?;
        // Opens connections and prepares statements, on other keys.
        team::run(&mut team, Load { tasks: 10, claim, max_turns: 1, ..Load::ALONE })?;

        let hold_ms = settings.hold_ms.into();
        let load = Load { tasks, is_contended: true, common_key, claim, hold_ms, ..Load::ALONE };
        Ok(Self { settings, program, url, team, load, errors: 0 })
    }

    /// Returns the most permits that the tasks can hold at once.
    fn capacity(&self) -> u32 {
        let most = self.load.tasks * self.load.claim.weight();
        self.settings.permits.min(self.team.iter().map(|_| most).sum())
    }

    fn send(&mut self, until: u64, order: impl Fn(Load) -> Order) -> Result<()> {
        team::send(&mut self.team, Load { until, ..self.load }, order)
    }

    fn receive(&mut self) -> Result<Vec<Turn>> {
        let mut turns = team::receive(&mut self.team)?;
        self.errors += turns.extract_if(.., |turn| turn.has_failed).count();
        verify_limit(&turns, self.settings.permits)?;
        Ok(turns)
    }

    /// Counts the round trips until the semaphore is full. They start at the time that `open`
    /// returns, which it should do after about `lead`.
    fn fill(&mut self, lead: Duration, open: impl FnOnce() -> Result<u64>) -> Result<String> {
        let patience = (300 * self.settings.delay).max(Duration::from_secs(2));
        let capacity = self.capacity();
        self.send(after(lead + patience), |load| Order::Fill(load, capacity))?;
        let opened = open()?;

        let mut turns = self.receive()?;
        turns.sort_unstable_by_key(|turn| turn.entered);
        turns.truncate(capacity as usize);
        let result = match turns.get(capacity as usize - 1) {
            Some(last) => {
                let time = seconds(last.entered.saturating_sub(opened));
                format!("{:.1} round trips", time / self.settings.delay.as_secs_f64())
            }
            None => format!("only {} permits in {patience:?}", turns.len()),
        };
        Ok(format!("{result} | – | {}", self.shares(&turns)))
    }

    /// Formats each client's share of the turns.
    fn shares(&self, turns: &[Turn]) -> String {
        let mut counts = vec![0.0; self.team.len()];
        turns.iter().for_each(|turn| counts[(turn.task / self.load.tasks) as usize] += 1.0);
        let share = |count| format!("{:.0}%", 100.0 * count / turns.len().max(1) as f64);
        counts.into_iter().map(share).collect::<Vec<_>>().join(" ")
    }
}

/// Returns how many permits were held during the window, on average.
fn mean_holders(turns: &[Turn], window: &Range<u64>) -> f64 {
    let within = |turn: &Turn| {
        let held = turn.left.min(window.end).saturating_sub(turn.entered.max(window.start));
        held * u64::from(1 + turn.further_permits)
    };
    seconds(turns.iter().map(within).sum()) / seconds(window.end - window.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_part_of_a_hold_within_the_window_counts() {
        let turn = |entered, left| Turn { entered, left, ..Turn::default() };
        let turns = [turn(0, 90), turn(50, 150), turn(90, 300), turn(210, 220)];
        assert!((mean_holders(&turns, &(100..200)) - 1.5).abs() < 1e-9);
    }
}
