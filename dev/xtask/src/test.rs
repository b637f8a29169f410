//! The commands that run tests. [`tiers`] says which tests each of them selects.

mod binaries;
mod cases;
mod dist;
mod downloads;
mod jobs;
mod mysql;
mod newest;
mod parts;
mod progress;
mod released;
mod schedule;
mod scratch;
mod servers;
mod session;
mod suites;
mod tiers;

use std::{
    env,
    process::{Command, ExitCode},
    time::Instant,
};

use crate::run::{Result, cargo};
use crate::{manifest, platforms, simulate};
use binaries::{build, build_unoptimized, select};
use downloads::{AZURITE, DYNALITE, Download, KUBERNETES, MINIO};
use jobs::Job;
pub(crate) use parts::Tier;
use progress::Progress;
use schedule::{Pace, Schedule};
use servers::{
    CURL, ETCD, ETCDCTL, MARIADB, MARIADB_CLIENT, OPENSSL, PGBOUNCER, POSTGRES, Program, REDIS,
};
use session::Session;

const SEED: &str = "LOCK_TESTKIT_SEED";

/// The variable with which `.ci/run` makes a missing Redis a failure. It also makes the quick tier
/// leave its unit tests to `test ci`, and share its build.
const STRICT: &str = "LOCK_TEST_STRICT";

/// A store, with the programs and the other servers that its tests need.
type Store = (&'static str, &'static [Program], &'static [Download]);

const STORES: [Store; 8] = [
    ("redis", &[REDIS, OPENSSL], &[]),
    ("postgres", &[POSTGRES, PGBOUNCER, REDIS, OPENSSL], &[]),
    ("mysql", &[MARIADB, MARIADB_CLIENT, OPENSSL], &[]),
    ("sqlite", &[], &[]),
    ("etcd", &[ETCD, ETCDCTL, OPENSSL], &[]),
    ("kubernetes", &[ETCD, ETCDCTL, OPENSSL], &[KUBERNETES]),
    ("dynamodb", &[OPENSSL], &[DYNALITE]),
    ("object-store", &[CURL], &[MINIO, AZURITE]),
];

/// Describes the stores and parts that the commands accept.
pub(crate) fn list() -> Result<ExitCode> {
    println!("stores, for `test <store>`:\n  {}", STORES.map(|(name, ..)| name).join(", "));
    for tier in Tier::ALL {
        println!("\nparts of `test {}`, for `test <part>`:", tier.name());
        for (name, what) in parts::described(tier)? {
            println!("  {name:<31} {what}");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the names of the parts, for a workflow that gives each of them a machine.
pub(crate) fn list_as_json() -> Result<ExitCode> {
    println!("{}", serde_json::Value::from_iter(parts::names(&Tier::ALL)?));
    Ok(ExitCode::SUCCESS)
}

/// Runs the quick tier, without its tests on Redis if there is no server.
pub(crate) fn quick() -> Result<ExitCode> {
    let mut session = Session::begin()?;
    let redis = servers::try_redis();
    if let Err(why) = &redis {
        println!("Redis will not be tested: {why}");
    }
    session.step("quick", |session| {
        let build = if is_strict() {
            redis.clone()?;
            build(&[tiers::quick_targets_before_ci()])?
        } else {
            build_unoptimized(&tiers::quick_targets(redis.is_ok()))?
        };
        let tests = select(&build.binaries, |binary, test| {
            tiers::is_quick(binary, test) || tiers::has_quick_unit_tests(binary)
        });
        session.run_jobs(Schedule::new(&tests, Pace::QUICK)).map(|()| String::new())
    });
    session.note("`cargo xtask` lists the commands that test the other stores".to_owned());
    if let Err(why) = redis {
        session.note(format!("\nREDIS WAS NOT TESTED: {why}"));
        if cfg!(unix) {
            session.note("Install Redis 7 or later, or Valkey, and run this again:".to_owned());
            servers::HOW_TO_GET_REDIS.iter().for_each(|line| session.note(format!("  {line}")));
        }
    }
    Ok(session.end())
}

/// Runs what works on every operating system.
pub(crate) fn portable() -> Result<ExitCode> {
    let mut session = Session::begin()?;
    session.step("portable", |_| platforms::portable());
    Ok(session.end())
}

/// Builds, tests and archives a static `lockctl`.
pub(crate) fn dist(target: &str) -> Result<ExitCode> {
    let mut session = Session::begin()?;
    session.step("dist", |session| dist::archive(session, target));
    Ok(session.end())
}

/// Runs what every change must pass in addition to the quick tier, including the static checks.
pub(crate) fn ci() -> Result<ExitCode> {
    let mut session = Session::begin()?;
    session.step("ci", |session| {
        servers::ensure(&servers::ALL)?;
        session.download_available()?;
        let build = build(&tiers::ci_targets(None))?;
        tiers::check_names(&build.binaries)?;
        let in_ci = tiers::in_ci();
        let tests = select(&build.binaries, |binary, test| {
            let has_server = !tiers::needs_kubernetes(binary, test) || downloads::has_kubernetes();
            has_server && in_ci(binary, test) && !tiers::is_quick(binary, test)
        });
        let mut schedule = Schedule::new(&tests, Pace::CI).with_examples(&build.examples);
        let queue = &mut schedule.background.jobs;
        queue.insert(0, Job::new("simulation", simulate::fixed_seeds()).in_background());
        // These share the build directory, which Cargo locks, so one goes first and the other last.
        queue.insert(0, Job::new("check", xtask("check")?).in_background());
        queue.push(Job::new("doctests", doctests("--workspace")).in_background());
        session.run_jobs(schedule).map(|()| String::new())
    });
    Ok(session.end())
}

/// Tests the named stores or, if they are not stores, the named parts of the slow tiers.
pub(crate) fn stores_or_parts(names: &[&str]) -> Result<ExitCode> {
    let find = |name: &&str| STORES.into_iter().find(|(store, ..)| store == name);
    let found: Vec<_> = names.iter().filter_map(find).collect();
    match names.iter().find(|name| find(name).is_none()) {
        None => stores(found),
        Some(_) if found.is_empty() => named_parts(names),
        Some(name) => Err(format!("`{name}` is not a store; `cargo xtask list` shows them")),
    }
}

/// Runs the tests that CI has for some stores. Each crate is built alone, so no other driver is.
fn stores(stores: Vec<Store>) -> Result<ExitCode> {
    let mut session = Session::begin()?;
    for (name, programs, others) in stores {
        session.step(name, |session| {
            servers::ensure(programs)?;
            session.download(others)?;
            let mut schedule = Schedule::of_store(name)?;
            let doctests = Job::new("doctests", doctests(&format!("-p lock-{name}")));
            schedule.background.jobs.push(doctests.in_background());
            session.run_jobs(schedule).map(|()| String::new())
        });
    }
    Ok(session.end())
}

/// Runs the parts of a tier that have not yet passed on this commit.
pub(crate) fn tier(tier: Tier) -> Result<ExitCode> {
    let all = parts::names(&[tier])?;
    with_parts(tier.name(), |session, progress| {
        if !progress.is_kept() {
            println!(
                "this run cannot be resumed, because the working tree differs from its commit"
            );
        }
        for name in &all {
            match progress.passed(name) {
                Some(line) => session.note(format!("{line} (in an earlier run on this commit)")),
                None => run_part(session, progress, name),
            }
        }
        if all.iter().all(|name| progress.passed(name).is_some()) {
            all.iter().for_each(|name| progress.forget(name));
        }
    })
}

fn named_parts(names: &[&str]) -> Result<ExitCode> {
    let known = [parts::names(&Tier::ALL)?, manifest::opt_in_tests()?].concat();
    if let Some(name) = names.iter().find(|name| !known.iter().any(|part| part == *name)) {
        return Err(format!(
            "unknown name `{name}`; `cargo xtask list` shows the stores and parts"
        ));
    }
    with_parts(&names.join(" "), |session, progress| {
        names.iter().for_each(|name| run_part(session, progress, name));
    })
}

/// Prepares a session for parts. `arguments` are what follows `cargo xtask test`.
fn with_parts(arguments: &str, run: impl FnOnce(&mut Session, &Progress)) -> Result<ExitCode> {
    let start = Instant::now();
    let mut session = Session::begin()?;
    session.set_variable(("LOCK_TESTKIT_SLOW", "1"));
    // The tests inherit this variable, and have fixed seeds without it.
    let seed = env::var(SEED).ok();
    if let Some(seed) = &seed {
        seed.parse::<u64>().map_err(|_| format!("{SEED} must be a whole number, not {seed:?}"))?;
        let replay = format!("{SEED}={seed} cargo xtask test {arguments}");
        let note = format!("to replay a failure, run this on the same commit: {replay}");
        println!("{note}");
        session.note(note);
    }

    run(&mut session, &Progress::open(seed.as_deref())?);
    session.note(format!("this run took {} s", start.elapsed().as_secs()));
    Ok(session.end())
}

fn run_part(session: &mut Session, progress: &Progress, name: &str) {
    if let Err(error) = progress.record(name, || parts::run(session, name)) {
        session.note(format!("a resumed run will repeat `{name}`: {error}"));
    }
}

/// Runs `cargo test` with these arguments, after installing any missing servers.
pub(crate) fn cargo_test(arguments: &[&str]) -> Result<ExitCode> {
    let mut session = Session::begin()?;
    // Most tests need none of these, and the others say what is missing.
    for server in [DYNALITE, MINIO, AZURITE] {
        let _ = session.download(&[server]);
    }
    // Cargo ignores `-p` when `--workspace` is given.
    let workspace = if selects_a_package(arguments) { "" } else { "--workspace" };
    let mut test = cargo(&format!("test {workspace} --all-features --no-fail-fast"));
    test.args(arguments).envs(env::var_os(mysql::VARIABLE).map(|value| (mysql::VARIABLE, value)));
    session.step("cargo test", |session| session.run(test).map(|()| String::new()));
    Ok(session.end())
}

fn is_strict() -> bool {
    env::var_os(STRICT).is_some()
}

fn doctests(selection: &str) -> Command {
    cargo(&format!("test {selection} --all-features --no-fail-fast --doc"))
}

/// Prepares another process of this program.
fn xtask(words: &str) -> Result<Command> {
    let program = env::current_exe().map_err(|error| format!("cannot find xtask: {error}"))?;
    let mut xtask = Command::new(program);
    xtask.args(words.split(' '));
    Ok(xtask)
}

fn selects_a_package(arguments: &[&str]) -> bool {
    let mut options = arguments.iter().take_while(|word| **word != "--");
    options.any(|word| word.starts_with("-p") || word.starts_with("--package"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selected_package_replaces_the_workspace() {
        assert!(selects_a_package(&["-p", "lock-core"]));
        assert!(selects_a_package(&["--lib", "--package=lock-core", "--", "x"]));
        assert!(!selects_a_package(&["--lib", "--", "-p"]));
    }
}
