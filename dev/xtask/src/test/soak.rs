//! The soak run: the tests that need a quiet machine, at full size and with default timeouts.

use std::{
    process::{Command, ExitCode},
    time::Duration,
};

use super::{known, libtest::Output, parts, servers, session::Session, tiers};
use crate::{
    run::{Result, cargo, show, stream},
    simulate,
};

/// How long one step may take, including its build.
const TIMEOUT: Duration = Duration::from_secs(2 * 60 * 60);

/// The test targets of the stores. `--workspace` selects every target with one of these names.
const TARGETS: &str = "--test servers --test distributed --test topologies --test all \
                       --test server --test behaviour --test cluster --test sqlx \
                       --test sqlx_conformance";

/// A step's name, and a function that runs it and returns a remark for the summary.
type Step = (&'static str, fn(&mut Session) -> Result<String>);

const STEPS: [Step; 11] = [
    ("latency", |session| select(session, 2, &tiers::LATENCY_BOUNDS)),
    ("client-only", |session| select(session, 8, &tiers::client_only())),
    ("volume", |session| select(session, 4, &tiers::volume())),
    ("load", |session| select(session, 1, &tiers::load())),
    ("clients", |session| select(session, 6, &tiers::faults_and_recipes())),
    ("links", |session| select(session, 8, &[format!("{}::", tiers::LINK_SUITES)])),
    ("redlock", |session| {
        select(session, 8, &["redlock_of_3::", "factories::redlock::", "factories::redlocks::"])
    }),
    ("sentinel", |session| select(session, 8, &["sentinel_with_replicas::"])),
    ("valkey", valkey),
    ("lockctl", lockctl),
    ("simulation", |_| crate::run::run(simulate::command(&["3m"])).map(|()| String::new())),
];

/// Runs the named steps, or all of them.
pub(crate) fn soak(names: &[&str]) -> Result<ExitCode> {
    let known = STEPS.map(|(name, _)| name);
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        return Err(format!("unknown step `{name}`; available steps: {}", known.join(", ")));
    }
    let mut session = Session::begin()?;
    session.set_variable("LOCK_TESTKIT_SOAK", "1".to_owned());
    for (name, step) in STEPS {
        if names.is_empty() || names.contains(&name) {
            session.step(&format!("soak {name}"), step);
        }
    }
    Ok(session.end())
}

/// Runs the tests of the stores that match the filters.
fn select(session: &mut Session, threads: u32, filters: &[impl AsRef<str>]) -> Result<String> {
    run(session, stores()?, threads, filters)
}

fn valkey(session: &mut Session) -> Result<String> {
    let mut test = stores()?;
    test.envs([servers::ensure_valkey()?]);
    run(session, test, 8, &[tiers::redis_lock_suite()])
}

/// Runs the installed `lockctl conformance` on one store at a time.
fn lockctl(session: &mut Session) -> Result<String> {
    run(session, parts::with_installed_lockctl()?, 1, &["--ignored"])
}

fn stores() -> Result<Command> {
    let mut test = cargo(&format!("test --workspace --all-features --no-fail-fast {TARGETS}"));
    test.envs([servers::ensure_kubernetes()?]);
    Ok(test)
}

/// Runs a `cargo test` command. Fails if a filter matches no test, or if a failure is not known.
fn run(
    session: &mut Session,
    mut test: Command,
    threads: u32,
    arguments: &[impl AsRef<str>],
) -> Result<String> {
    let arguments = arguments.iter().map(AsRef::as_ref);
    test.args(["--color=never", "--", &format!("--test-threads={threads}")]);
    session.prepare(test.args(arguments.clone()))?;
    show(&test);
    let mut output = Output::default();
    let status = stream(test, TIMEOUT, |line| {
        println!("{line}");
        output.read(line);
    })?;
    if !status.success() && !output.has_only_failed_tests() {
        return Err(format!("`cargo test` failed: {status}"));
    }

    let mut problems = Vec::new();
    for (name, text) in &output.failures {
        match known::find(name, text) {
            Some(known) => session.note(format!("KNOWN   {name}: {}", known.fault)),
            None => problems.push(format!("{name} failed")),
        }
    }
    let known = output.failures.len() - problems.len();
    let matches = |filter: &str| output.ran.iter().any(|name| name.contains(filter));
    let stale = arguments.filter(|filter| !filter.starts_with("--") && !matches(filter));
    problems.extend(stale.map(|filter| format!("no test matches `{filter}`")));
    match output.ran.len() {
        _ if !problems.is_empty() => Err(problems.join("; ")),
        0 => Err("no test ran".to_owned()),
        ran => Ok(format!("{ran} tests, {known} known failures")),
    }
}
