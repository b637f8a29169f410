//! Measures what taking turns costs on MySQL and SQLite, whose queue is kept in the key's record.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use leasehold::mysql::mysql_async::Conn;
use leasehold::mysql::mysql_async::prelude::Queryable as _;

use crate::library::Library;
use crate::machine::hardware;
use crate::relay::Link;
use crate::stats::{Unit, jain, median, rounded};
use crate::store::{self, Server, Store};
use crate::team::{self, Worker};
use crate::turn::{after, longest_wait, span};
use crate::worker::{Load, Order};
use crate::{Options, relay};

/// The numbers of processes, and of tasks in each.
const SHAPES: [(u32, u32); 3] = [(2, 8), (3, 1), (8, 1)];

const ROUNDS: usize = 7;
const WINDOW: Duration = Duration::from_millis(700);
const READERS: u32 = 16;

/// The result of one round.
struct Sample {
    turns_per_second: f64,
    commits_per_turn: f64,
    fairness: f64,
    longest_wait: f64,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    println!(
        "| Store | Processes × tasks | Library | Turns/s | Ratio | Commits per turn | Fairness | \
         Longest wait |\n|---|---|---|--:|--:|--:|--:|--:|"
    );
    let stores = store::ALL.iter().filter(|store| ["mysql", "sqlite"].contains(&store.name));
    for store in stores {
        for shape in SHAPES {
            report(options, store, shape)?;
        }
    }

    println!();
    for build in &options.builds {
        let requests = Unit::PerSecond.summary(&requests_of_readers(options, &build.program)?);
        println!(
            "Requests for {READERS} readers that arrive together, {}: {requests}.",
            build.name
        );
    }
    println!("{}.", hardware()?);
    Ok(())
}

/// Prints a row for each build and the rival. The ratio is that of this build to the row's.
fn report(options: &Options, store: &Store, (processes, tasks): (u32, u32)) -> Result<()> {
    let builds =
        options.builds.iter().map(|build| (build.name, &build.program, Library::Leasehold));
    let rival = (store.rival.0, &options.builds[0].program, store.rival.1);
    let libraries: Vec<_> = builds.chain([rival]).collect();

    let load = Load { tasks, is_contended: true, ..Load::ALONE };
    let mut contenders = Vec::new();
    for (_, program, library) in &libraries {
        let server = (store.start)();
        let mut team = team::start(processes, program, *library, &server.url)?;
        team::run(&mut team, Load { until: after(WINDOW), ..load })?;
        contenders.push((team, server));
    }

    let measure = |(team, server): &mut (Vec<_>, _)| measure(team, server, load);
    let results = team::interleave(options.rounds(ROUNDS), &mut contenders, measure)?;
    let rates = |samples: &[Sample]| Vec::from_iter(samples.iter().map(|one| one.turns_per_second));
    for ((name, ..), samples) in libraries.iter().zip(&results) {
        let middle = |figure: fn(&Sample) -> f64| median(samples.iter().map(figure));
        println!(
            "| {} | {processes} × {tasks} | {name} | {} | **{}** | {:.2} | {:.2} | {} |",
            store.title,
            Unit::PerSecond.summary(&rates(samples)),
            rounded(Unit::PerSecond.speedup(&rates(&results[0]), &rates(samples))),
            middle(|one| one.commits_per_turn),
            middle(|one| one.fairness),
            Unit::Seconds.summary(&[middle(|one| one.longest_wait)]),
        );
    }
    Ok(())
}

fn measure(team: &mut [Worker], server: &Server, load: Load) -> Result<Sample> {
    let before = commits(&server.url)?;
    let turns = team::run(team, Load { until: after(WINDOW), ..load })?;
    let commits = commits(&server.url)? - before;

    let mut shares = vec![0.0; team.len() * load.tasks as usize];
    turns.iter().for_each(|turn| shares[turn.task as usize] += 1.0);
    Ok(Sample {
        turns_per_second: turns.len() as f64 / span(&turns),
        commits_per_turn: f64::from(commits) / turns.len() as f64,
        fairness: jain(&shares),
        longest_wait: longest_wait(&turns),
    })
}

/// Counts the writes that a store has committed.
fn commits(url: &str) -> Result<u32> {
    if let Some(path) = url.strip_prefix("sqlite://") {
        // The header of the log's index has this counter. A rival creates no such file.
        let index = fs::read(format!("{path}-shm")).unwrap_or_default();
        return index.get(8..12).map_or(Ok(0), |bytes| Ok(u32::from_ne_bytes(bytes.try_into()?)));
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut connection = Conn::from_url(url.split('?').next().unwrap_or(url)).await?;
        let status = connection.query_first("SHOW GLOBAL STATUS LIKE 'Handler_update'").await?;
        connection.disconnect().await?;
        let (_, rows): (String, u32) = status.context("the server does not count updated rows")?;
        Ok(rows)
    })
}

/// Counts the requests with which readers of one process acquire and release a key on MySQL.
fn requests_of_readers(options: &Options, program: &Path) -> Result<Vec<f64>> {
    let server = store::start_mysql();
    let mut worker =
        Worker::start(program, Library::Reader, &relay::reroute(&server.url, Link::USUAL)?)?;
    let load =
        Load { tasks: READERS, is_contended: true, hold_ms: 200, max_turns: 1, ..Load::ALONE };
    let mut round = || {
        let before = relay::requests();
        worker.call(Order::Run(load))?;
        Ok(f64::from(relay::requests() - before))
    };

    // The first round opens connections and prepares statements.
    round()?;
    (0..options.rounds(ROUNDS)).map(|_| round()).collect()
}
