//! The benchmarks' command line. `README.md` describes the method and has the results.

mod burst;
mod clean_build;
#[cfg(feature = "etcd")]
mod etcd;
mod instructions;
mod interop;
mod library;
mod lockctl;
mod machine;
mod one_key;
mod process;
mod relay;
mod scenario;
mod semaphore;
mod stats;
mod store;
mod table;
mod team;
mod turn;
mod turns;
mod worker;

use std::env;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};

const USAGE: &str = "\
usage: cargo xtask bench [COMMAND | FILTER...] [--quick] [--baseline PATH]

Without a command, compares each store with its fastest rival. A filter is a store (such as
`redis`), a scenario (`latency`, `throughput`, `handoff`, `contention`, `contended`, `replicas`),
`loopback` or `1ms`.

commands:
  redissun [FILTER...]
                   compares Redis with redissun; also takes `readers`, `permits` and `sets`
  semaphore [WORD...]
                   how well a semaphore is used over a slow link. A word is a store, a test (`busy`,
                   `waiters`, `newcomers`, `pool`), clients and tasks (`4x50`), `permits=50`,
                   `delay=20` or `hold=400`, with times in ms
  one-key          how PostgreSQL slows down with the readers and processes of one key
  turns            turns per second on one key of MySQL and SQLite, and what each costs
  instructions     client instructions per cycle on memory:// and Redis, counted by callgrind
  burst            the time for 5,000 simultaneous jobs on Redis and PostgreSQL
  lockctl          the time, memory and size of `lockctl run`, next to `flock`
  clean-build      the build time and size of the README's program, next to rslock
  interop          shares a key with other libraries; run it as `cargo xtask bench interop`

options:
  --quick          runs a single round, or a shorter one for `interop`
  --baseline PATH  adds this program, built from another commit, as a contender";

/// The options that all commands share.
struct Options {
    is_quick: bool,
    /// This program, followed by the baseline if there is one.
    builds: Vec<Build>,
}

/// An executable of this program, with the version of leasehold that it was compiled against.
struct Build {
    name: &'static str,
    program: PathBuf,
}

impl Options {
    fn rounds(&self, usual: usize) -> usize {
        if self.is_quick { 1 } else { usual }
    }
}

fn main() -> Result<()> {
    let this = Build { name: "leasehold", program: env::current_exe()? };
    let mut options = Options { is_quick: false, builds: vec![this] };
    let mut args = env::args().skip(1);
    let mut words = Vec::new();
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--help" | "-h" => {
                println!("{USAGE}");
                return Ok(());
            }
            "--quick" => options.is_quick = true,
            "--baseline" => {
                let path = args.next().context("`--baseline` needs the path of a program")?;
                let program = std::fs::canonicalize(&path)
                    .with_context(|| format!("cannot find the baseline `{path}`"))?;
                ensure!(options.builds.len() == 1, "`--baseline` can only be given once");
                options.builds.push(Build { name: "baseline", program });
            }
            _ if arg.starts_with('-') => bail!("unknown option `{arg}`\n\n{USAGE}"),
            _ => words.push(arg),
        }
    }
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["redissun", ref filters @ ..] => table::run(&options, store::REDISSUN, filters),
        ["semaphore", ref words @ ..] => semaphore::run(&options, words),
        ["one-key"] => one_key::run(&options),
        ["turns"] => turns::run(&options),
        ["instructions"] => instructions::run(&options),
        ["burst"] => burst::run(&options),
        ["lockctl" | "clean-build"] if options.builds.len() > 1 => {
            bail!("this command builds the checkout, so it takes no `--baseline`")
        }
        ["lockctl"] => lockctl::run(&options),
        ["clean-build"] => clean_build::run(&options),
        ["interop"] => interop::run(&options),
        // These run in child processes.
        ["worker", job] => worker::run(&serde_json::from_str(job)?),
        ["cycles", "leasehold", url, count] => instructions::leasehold_cycles(url, count.parse()?),
        ["cycles", "rslock", url, count] => instructions::rslock_cycles(url, count.parse()?),
        ref filters => table::run(&options, store::ALL, filters),
    }
}
