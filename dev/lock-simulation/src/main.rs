//! The command behind `cargo xtask simulate`.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command")]

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use lock_simulation::{Campaign, Scenario, explain, trace};

const USAGE: &str = "\
usage: cargo xtask simulate [<time>] [--from <seed>] [--failures <n>]
       cargo xtask simulate --seed <seed> [--trace]
       cargo xtask simulate --scenario <file> [--trace]
       cargo xtask simulate --hashes <n>

The first form runs fresh seeds for a time such as `20m`, by default one minute, and stops after the
first failure or the n-th. Only an alarm that blocks a release is a failure, but all are printed.

The next two replay one run, and shrink it if it has any alarm. `--trace` prints the whole timeline
instead. `--hashes` prints a hash of the timeline of each of the first n seeds.";

fn main() -> ExitCode {
    match simulate(std::env::args().skip(1)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}\n\n{USAGE}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether the simulation passed.
fn simulate(mut args: impl Iterator<Item = String>) -> Result<bool, String> {
    let mut time = Duration::from_secs(60);
    let mut first = fastrand::u64(..1 << 40);
    let mut failures = 1;
    let mut scenario = None;
    let mut is_traced = false;
    while let Some(arg) = args.next() {
        let mut value = || args.next().ok_or(format!("`{arg}` needs a value"));
        match arg.as_str() {
            "--from" => first = number(&value()?)?,
            "--failures" => failures = number(&value()?)?,
            "--seed" => scenario = Some(Scenario::from_seed(number(&value()?)?)),
            "--scenario" => scenario = Some(load(&value()?)?),
            "--trace" => is_traced = true,
            "--hashes" => {
                print_hashes(number(&value()?)?);
                return Ok(true);
            }
            "--help" | "-h" => {
                println!("{USAGE}");
                return Ok(true);
            }
            _ => {
                let invalid = |_| format!("`{arg}` is neither an option nor a time");
                time = humantime::parse_duration(&arg).map_err(invalid)?;
            }
        }
    }
    match scenario {
        Some(scenario) => Ok(replay(scenario, is_traced)),
        None if is_traced => Err("`--trace` needs `--seed` or `--scenario`".into()),
        None => Ok(search(first, time, failures)),
    }
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("`{text}` is not a whole number"))
}

fn load(path: &str) -> Result<Scenario, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    text.and_then(|text| text.parse()).map_err(|error| format!("failed to read `{path}`: {error}"))
}

fn search(first: u64, time: Duration, max_failures: usize) -> bool {
    println!("simulating for {}, from seed {first}", humantime::format_duration(time));
    let began = Instant::now();
    let seeds = (first..=u64::MAX).take_while(|_| began.elapsed() < time);
    let campaign = Campaign::run(seeds, max_failures);
    print!("{campaign}");
    if let Some((seed, violation)) =
        campaign.failures.first_key_value().filter(|_| max_failures == 1)
    {
        println!("\n{}", explain(Scenario::from_seed(*seed), violation));
    }
    campaign.failures.is_empty()
}

/// Prints one line per seed. The hashes are comparable between builds by the same compiler.
fn print_hashes(seeds: u64) {
    for seed in 0..seeds {
        let mut hasher = DefaultHasher::new();
        trace(&Scenario::from_seed(seed)).timeline.hash(&mut hasher);
        println!("{seed} {:016x}", hasher.finish());
    }
}

fn replay(scenario: Scenario, is_traced: bool) -> bool {
    let outcome = trace(&scenario);
    match outcome.worst() {
        Some(violation) if !is_traced => println!("{}\n", explain(scenario, violation)),
        _ if is_traced => {
            println!("{scenario}");
            for (at, line) in &outcome.timeline {
                println!("{:>9.3} {line}", at.as_secs_f64());
            }
        }
        _ => {}
    }
    println!("the whole run has {} violations", outcome.violations.len());
    for violation in outcome.violations.iter().take(5) {
        println!("{violation}");
    }
    outcome.violations.is_empty()
}
