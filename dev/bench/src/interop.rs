//! Checks that leasehold can share a Redis key with libraries that lock with a plain `SET NX PX`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::Options;
use crate::library::Library;
use crate::stats::Unit;
use crate::store::start_redis;
use crate::team::{self, Worker};
use crate::turn::{Turn, after, longest_wait};
use crate::worker::Load;

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");
/// Where `cargo xtask bench interop` installs the libraries.
const INSTALLED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/interop");

/// Starts a worker of another library, given this program and a URL.
type Start = fn(&Path, &str) -> Result<Worker>;

const OTHERS: [(&str, Start); 3] = [
    ("rslock", |program, url| Worker::start(program, Library::Rslock, url)),
    ("redis-py", |_, url| script(&format!("{INSTALLED}/venv/bin/python"), "redis_py.py", url)),
    ("node-redlock", |_, url| script("node", "node_redlock.mjs", url)),
];

/// leasehold's mode, and the number of processes on our side and on theirs.
const LAYOUTS: [(&str, Library, u32, u32); 4] = [
    ("4 and 4", Library::Leasehold, 4, 4),
    ("1 and 3", Library::Leasehold, 1, 3),
    ("4 and 4, `Race`", Library::Racing, 4, 4),
    ("1 and 3, `Race`", Library::Racing, 1, 3),
];

pub(crate) fn run(options: &Options) -> Result<()> {
    ensure!(options.builds.len() == 1, "`interop` does not support `--baseline`");
    ensure!(
        Path::new(INSTALLED).exists(),
        "run `cargo xtask bench interop` to install the libraries"
    );
    let program = &options.builds[0].program;
    let window = Duration::from_secs(if options.is_quick { 3 } else { 20 });
    println!(
        "| Other library | Processes | Turns: leasehold | Turns: other | Longest wait: leasehold | \
         Longest wait: other |\n|---|---|--:|--:|--:|--:|"
    );
    for (layout, library, ours, theirs) in LAYOUTS {
        for (name, start) in OTHERS {
            let server = start_redis();
            let mut team = team::start(ours, program, library, &server.url)?;
            for _ in 0..theirs {
                team.push(start(program, &server.url)?);
            }
            let until = after(window);
            let load = Load { is_contended: true, hold_ms: 10, until, ..Load::ALONE };
            let turns = team::run(&mut team, load)?;
            let (our_turns, their_turns): (Vec<Turn>, _) =
                turns.iter().partition(|turn| turn.task < ours);
            let sides = [&our_turns, &their_turns];
            // Every process gets one last turn after the window, which proves nothing.
            let counts = sides.map(|side| side.iter().filter(|turn| turn.entered < until).count());
            let waits = sides.map(|side| Unit::Seconds.summary(&[longest_wait(side)]));
            println!(
                "| {name} | {layout} | {} | {} | {} |",
                counts[0],
                counts[1],
                waits.join(" | ")
            );
            ensure!(!counts.contains(&0), "one side never got the lock");
        }
    }
    Ok(())
}

fn script(interpreter: &str, file: &str, url: &str) -> Result<Worker> {
    let mut command = Command::new(interpreter);
    // Node.js finds its packages through the working directory.
    command.args([&format!("{PACKAGE}/interop/{file}"), url]).current_dir(INSTALLED);
    Worker::spawn(&mut command)
}
