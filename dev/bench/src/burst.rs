//! Times a burst of jobs that all start at once, each under a separate key.

use anyhow::Result;

use crate::library::Library;
use crate::stats::Unit;
use crate::store::{Server, start_postgres, start_redis};
use crate::turn::span;
use crate::worker::Load;
use crate::{Options, team};

const BURST: Load = Load { tasks: 5_000, hold_ms: 100, max_turns: 1, ..Load::ALONE };

pub(crate) fn run(options: &Options) -> Result<()> {
    println!("| Store | Build | 5,000 jobs of 100 ms |\n|---|---|--:|");
    report(options, "Redis", start_redis)?;
    report(options, "PostgreSQL", || start_postgres("fsync=on"))
}

fn report(options: &Options, store: &str, start: fn() -> Server) -> Result<()> {
    let mut contenders = Vec::new();
    for build in &options.builds {
        let server = start();
        contenders.push((team::start(1, &build.program, Library::Leasehold, &server.url)?, server));
    }
    let burst = |(team, _): &mut (Vec<_>, _)| Ok(span(&team::run(team, BURST)?));
    let results = team::interleave(options.rounds(3), &mut contenders, burst)?;
    for (build, times) in options.builds.iter().zip(results) {
        println!("| {store} | {} | {} |", build.name, Unit::Seconds.summary(&times));
    }
    Ok(())
}
