//! Measures how PostgreSQL slows down as one key gains readers or contending processes.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::Options;
use crate::library::Library;
use crate::machine::{OneCore, hardware};
use crate::stats::{Unit, ratio, rounded};
use crate::store::start_postgres;
use crate::team::{self, Worker};
use crate::turn::{after, span};
use crate::worker::{Load, Order};

const CONTENDED: Load = Load { is_contended: true, ..Load::ALONE };

struct Growth {
    title: &'static str,
    sizes: [u32; 2],
    rounds: usize,
    start: fn(&Path, &str, u32) -> Result<Vec<Worker>>,
    /// Returns the seconds per operation.
    measure: fn(&mut [Worker]) -> Result<f64>,
}

const READERS: Growth = Growth {
    title: "One more reader, next to 1 and 1,000 others",
    sizes: [1, 1_000],
    rounds: 15,
    start: |program, url, readers| {
        let mut worker = Worker::start(program, Library::Reader, url)?;
        for _ in 0..readers {
            worker.call(Order::Acquire(0))?;
        }
        Ok(vec![worker])
    },
    measure: |team| {
        let mut cycles = |max_turns| team[0].call(Order::Run(Load { max_turns, ..CONTENDED }));
        cycles(10)?;
        Ok(span(&cycles(50)?) / 50.0)
    },
};

const PROCESSES: Growth = Growth {
    title: "A turn, with 1 and 64 processes",
    sizes: [1, 64],
    rounds: 5,
    start: |program, url, processes| {
        let url = format!("{url}&connections=2");
        let mut team = team::start(processes, program, Library::Leasehold, &url)?;
        // A new session compiles each function, and plans each statement six times. If all started
        // on the same row at the same moment, the last ones could time out.
        for worker in &mut team {
            worker.call(Order::Run(Load { max_turns: 6, ..CONTENDED }))?;
        }
        team::run(&mut team, Load { max_turns: 12, ..CONTENDED })?;
        Ok(team)
    },
    measure: |team| {
        // Counting starts once every process has joined the queue.
        let lead = Duration::from_millis(300);
        let window = Duration::from_millis(700);
        let counted = after(lead)..after(lead + window);
        let turns = team::run(team, Load { until: counted.end, ..CONTENDED })?;
        let count = turns.iter().filter(|turn| counted.contains(&turn.done)).count();
        ensure!(count > 0, "no process had a turn in {window:?}");
        Ok(window.as_secs_f64() / count as f64)
    },
};

pub(crate) fn run(options: &Options) -> Result<()> {
    println!("| Test | Build | Few | Many | Growth |\n|---|---|--:|--:|--:|");
    let core = OneCore::pin()?;
    report(options, &READERS)?;
    drop(core);
    report(options, &PROCESSES)?;
    println!("\n{}.", hardware()?);
    Ok(())
}

fn report(options: &Options, growth: &Growth) -> Result<()> {
    let mut points = Vec::new();
    for build in &options.builds {
        for size in growth.sizes {
            // The constant time of a flush would hide the growth.
            let server = start_postgres("fsync=off");
            points.push(((growth.start)(&build.program, &server.url, size)?, server));
        }
    }
    let rounds = options.rounds(growth.rounds);
    let results = team::interleave(rounds, &mut points, |(team, _)| (growth.measure)(team))?;
    for (build, sizes) in options.builds.iter().zip(results.chunks(2)) {
        let [few, many] = [0, 1].map(|size| Unit::Seconds.summary(&sizes[size]));
        let factor = rounded(ratio(&sizes[1], &sizes[0]));
        println!("| {} | {} | {few} | {many} | **{factor}** |", growth.title, build.name);
    }
    Ok(())
}
