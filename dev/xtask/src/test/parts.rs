//! The parts of the release checks, and of the nightly tier.

use std::{fs, process::Command};

use super::{
    downloads, mysql, newest, released, servers,
    session::Session,
    suites::{self, GROUPS},
    tiers,
};
use crate::{
    api, builds, manifest, platforms,
    run::{self, Result, cargo, try_all},
    simulate, tools, versions,
};

/// A part's name and description, and a function that runs it and returns a remark for the summary.
type Part = (&'static str, &'static str, fn(&mut Session) -> Result<String>);

/// The tests that are too slow for every change.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Tier {
    /// What only a release can check. None of it may depend on the machine's load.
    Release,
    Nightly,
}

impl Tier {
    pub(super) const ALL: [Self; 2] = [Self::Release, Self::Nightly];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Release => "release",
            Self::Nightly => "nightly",
        }
    }
}

const RELEASE: [Part; 14] = [
    ("licenses", "the dependencies against `deny.toml`", |_| licenses()),
    ("builds", "each published crate built alone", |_| builds::each_crate()),
    ("tls", "the stores built alone, on servers that offer only TLS 1.2 or only 1.3", tls),
    ("new-application", "the manual's `cargo add` commands, without our lock file", |_| {
        versions::new_application()
    }),
    ("newest-drivers", "`lockctl` on every store, installed without `--locked`", newest::run),
    ("pinned-programs", "programs that pin old versions of their dependencies", |_| {
        versions::pinned_programs()
    }),
    ("kube-3", "the manual's commands for a program that uses `kube` 3", |_| versions::kube_3()),
    ("minimal-versions", "the lowest version of each direct dependency", |_| {
        versions::minimal_versions()
    }),
    ("api", "the public API against the newest release", |_| api::check()),
    (
        "released-programs",
        "the newest release's manual and examples on today's crates",
        released::run,
    ),
    (ROLLING, "the newest release beside this version, on each store", |session| {
        run_target(session, ROLLING)
    }),
    (mysql::PART, "CI's tests of `lock-mysql`, on MySQL instead of MariaDB", mysql::run),
    ("mistakes", "that CI's suites catch plausible bugs in the Lua and the SQL", mistakes),
    ("packages", "a rehearsal of publishing, and programs built from the packages alone", |_| {
        servers::ensure(&[servers::REDIS])?;
        versions::rehearsal(servers::redis()?)
    }),
];

/// The nightly tier also has the [`GROUPS`], and the test targets with `test = false`, which are
/// named `crate/target`.
const NIGHTLY: [Part; 10] = [
    ("workspace", "the tests that neither CI nor another part has", suites::workspace),
    ("valkey", "the lock suite on Valkey", suites::valkey),
    ("mysql-crowds", "the crowds on MySQL instead of MariaDB", mysql::crowds),
    ("conformance-command", "`lockctl conformance` on six stores", conformance_command),
    ("supervision", "`lockctl` as PID 1 and under stress; needs user namespaces", supervision),
    ("platforms", "`cargo check` for Windows and macOS", |_| platforms::cross_check()),
    ("arm", "the README's program and contended locks on Arm64, under qemu", |_| {
        servers::ensure(&[&servers::ARM[..], &[servers::REDIS]].concat())?;
        versions::arm(servers::redis()?)
    }),
    ("year", "scheduled jobs in the weeks around a year's clock changes", |_| year()),
    ("model", "the large models of the quorum and the register; needs 8 GB", |_| model()),
    ("simulation", "twenty minutes of the simulation, with fresh seeds", |_| simulate::nightly()),
];

const ROLLING: &str = "compat/rolling";
const LOCKCTL_STORES: &str = "lockctl/stores";
const BENCHMARK: &str = "lock-kubernetes/measurements";

/// Lists the parts of a tier with their descriptions, in the order in which they run.
pub(super) fn described(tier: Tier) -> Result<Vec<(String, String)>> {
    let describe = |&(name, what, _): &Part| (name.to_owned(), what.to_owned());
    if tier == Tier::Release {
        return Ok(RELEASE.iter().map(describe).collect());
    }

    let groups = GROUPS.iter().map(|group| (group.name.to_owned(), group.description.to_owned()));
    let mut parts: Vec<_> = groups.chain(NIGHTLY.iter().map(describe)).collect();
    for target in manifest::opt_in_tests()?.iter().filter(|name| !is_only_by_name(name)) {
        parts.push((target.trim_start_matches("dev/").to_owned(), summary_of(target)));
    }
    parts.retain(|(name, _)| name != ROLLING);
    Ok(parts)
}

pub(super) fn names(tiers: &[Tier]) -> Result<Vec<String>> {
    let described = tiers.iter().map(|tier| described(*tier)).collect::<Result<Vec<_>>>()?;
    Ok(described.into_iter().flatten().map(|(name, _)| name).collect())
}

/// Returns whether a test target belongs to no tier: a benchmark, or one that other parts cover.
fn is_only_by_name(target: &str) -> bool {
    [LOCKCTL_STORES, BENCHMARK].contains(&target) || suites::is_divided(target)
}

/// Returns the first sentence of the documentation of the test target `crate/target`.
fn summary_of(name: &str) -> String {
    let (member, target) = name.rsplit_once('/').unwrap_or_default();
    let files = [".rs", "/main.rs"].map(|end| format!("{member}/tests/{target}{end}"));
    let source = files.iter().find_map(|file| fs::read_to_string(file).ok()).unwrap_or_default();
    let docs: String = source.lines().map_while(|line| line.strip_prefix("//!")).collect();
    docs.trim().split('.').next().unwrap_or_default().to_owned()
}

/// Runs a part or a test target. Returns its line of the summary if it has passed.
pub(super) fn run(session: &mut Session, name: &str) -> Option<String> {
    if let Some(group) = GROUPS.iter().find(|group| group.name == name) {
        return session.step(name, |session| group.run(session));
    }
    match RELEASE.iter().chain(&NIGHTLY).find(|(part, ..)| *part == name) {
        Some((.., part)) => session.step(name, part),
        None => session.step(name, |session| run_target(session, name)),
    }
}

/// Runs the test target `crate/target`.
fn run_target(session: &mut Session, name: &str) -> Result<String> {
    if name.starts_with("lock-metrics/") {
        servers::PROMETHEUS.iter().try_for_each(|program| servers::ensure(&[*program]))?;
    }
    session.download(&downloads::ALL)?;

    let mut test = test_target(name)?;
    if tiers::VARIANTS.contains(&name) {
        test.envs([tiers::CI_EFFORT]);
    }
    // These targets share their stores with `suite`, in which CI runs the mutants.
    if name.starts_with("lock-testkit/") {
        test.args(["--", "--skip", "_mutants::"]);
    }
    session.run(test).map(|()| String::new())
}

/// Prepares the command for the test target `crate/target`.
fn test_target(name: &str) -> Result<Command> {
    let (member, target) = name.rsplit_once('/').ok_or("a test target is named `crate/target`")?;
    // `--workspace` reuses the build of the other tests, whereas `-p` resolves other features and
    // recompiles many dependencies. It only works if no other crate has a target of this name.
    let selection = match manifest::members_with_test(target)?.len() {
        1 => "--workspace".to_owned(),
        _ => format!("--manifest-path {member}/Cargo.toml"),
    };
    Ok(cargo(&format!("test {selection} --all-features --no-fail-fast --test {target}")))
}

/// Runs `lockctl conformance` with no options, on one store at a time.
fn conformance_command(session: &mut Session) -> Result<String> {
    session.download(&downloads::ALL)?;
    let mut test = test_target(LOCKCTL_STORES)?;
    test.args(["--", "--ignored", "--test-threads=1"]).envs([suites::QUIET_MACHINE]);
    session.run(test).map(|()| String::new())
}

/// Runs the tests of `lockctl`'s process supervision that are slow or need user namespaces.
fn supervision(session: &mut Session) -> Result<String> {
    let mut test = test_target("lockctl/supervision")?;
    test.args(["--", "--ignored"]);
    session.run(test).map(|()| String::new())
}

/// Tests TLS in each store crate alone, so that no other crate can enable `rustls` features for it.
fn tls(session: &mut Session) -> Result<String> {
    try_all(["lock-redis", "lock-postgres", "lock-mysql"], |name| {
        session.run(cargo(&format!("test -p {name} --features tls --test tls")))
    })?;

    let mut recipe = cargo("test --manifest-path dev/any-host-name/Cargo.toml");
    recipe.arg("--target-dir").arg(tools::target());
    session.run(recipe)?;
    Ok(String::new())
}

/// Checks the dependencies against `deny.toml`. Advisories are left to releases, because they can
/// change without any commit.
fn licenses() -> Result<String> {
    let prefix = tools::from_conda_forge("cargo-deny-0.19", "cargo-deny=0.19")?;
    let mut deny = Command::new(prefix.join("bin/cargo-deny"));
    deny.args(["--locked", "check", "--hide-inclusion-graph", "bans", "licenses", "sources"]);
    run::run(deny).map(|()| String::new())
}

/// Checks the models of the quorum and the register, including those that need an optimized build.
fn model() -> Result<String> {
    run::run(cargo(
        "test --profile bench -p lock-quorum -p lock-register --lib model -- --include-ignored \
         --show-output --test-threads 1",
    ))?;
    Ok(String::new())
}

/// Checks that the conformance suite catches plausible bugs in the Lua and the SQL.
fn mistakes(session: &mut Session) -> Result<String> {
    let mut test = cargo("test --workspace --all-features --no-fail-fast --lib --test all");
    test.args(["--", "--include-ignored", "planted_bugs::"]).envs([tiers::CI_EFFORT]);
    session.run(test).map(|()| String::new())
}

/// Simulates six weeks of scheduled jobs, which needs an optimized build.
fn year() -> Result<String> {
    run::run(cargo(
        "test --profile bench -p lock-tests --test recipes weeks_around_both_clock_changes -- \
         --ignored --show-output",
    ))?;
    Ok(String::new())
}
