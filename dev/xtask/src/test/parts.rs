//! The parts: everything that `test all` runs in addition to the first tier.

use std::{path::Path, process::Command};

use super::{mysql, released, servers, session::Session};
use crate::{
    api, builds, manifest, package, report,
    run::{self, Result, cargo, try_all},
    tools, versions,
};

/// A part's name, and a function that runs it and returns a remark for the summary.
type Part = (&'static str, fn(&mut Session) -> Result<String>);

/// The parts other than test targets with `test = false`, which are named `crate/target`.
const PARTS: [Part; 16] = [
    ("lockctl", lockctl),
    ("supervision", supervision),
    ("tls", tls),
    (mysql::PART, mysql::run),
    ("builds", |_| builds::each_crate()),
    ("platforms", |_| builds::platforms()),
    ("new-application", |session| versions::new_application(|redis| session.prepare(redis))),
    ("minimal-versions", |_| versions::minimal_versions()),
    ("rusqlite-range", |_| versions::rusqlite_range()),
    ("licenses", |_| licenses()),
    ("api", |_| api::check()),
    ("mistakes", mistakes),
    ("year", |_| year()),
    ("released-suites", released::run_suites),
    ("model", |_| model()),
    ("packages", |_| packages()),
];

/// The test target that needs an installed `lockctl`, and therefore runs in the part `lockctl`.
const INSTALLED_LOCKCTL: &str = "lockctl/stores";

/// Lists all parts.
pub(super) fn names() -> Result<Vec<String>> {
    let mut names = manifest::opt_in_tests()?;
    names.retain(|name| name != INSTALLED_LOCKCTL);
    names.extend(PARTS.map(|(name, _)| name.to_owned()));
    Ok(names)
}

/// Runs one of the parts that [`names`] lists.
pub(super) fn run(session: &mut Session, name: &str) {
    match PARTS.iter().find(|(part, _)| *part == name) {
        Some((_, part)) => session.step(name, part),
        None => session.step(name, |session| {
            if name.starts_with("lock-metrics/") {
                servers::ensure_prometheus()?;
            }
            let mut test = test_target(name)?;
            if name.starts_with("lock-kubernetes/") {
                test.envs([servers::ensure_kubernetes()?]);
            }
            session.run_tier(test).map(|()| String::new())
        }),
    }
}

/// Prepares the command for the test target `crate/target`.
fn test_target(name: &str) -> Result<Command> {
    let (member, target) = name.rsplit_once('/').ok_or("a test target is named `crate/target`")?;
    // `--workspace` reuses the first tier's build, whereas `-p` resolves other features and
    // recompiles many dependencies. It only works if no other crate has a target of this name.
    let selection = match manifest::members_with_test(target)?.len() {
        1 => "--workspace".to_owned(),
        _ => format!("--manifest-path {member}/Cargo.toml"),
    };
    Ok(cargo(&format!("test {selection} --all-features --no-fail-fast --test {target}")))
}

/// Tests `lockctl` as `cargo install` builds it, without features enabled by other crates.
fn lockctl(session: &mut Session) -> Result<String> {
    session.run(with_installed_lockctl()?).map(|()| String::new())
}

/// Installs `lockctl`, and prepares the command that tests it against every store.
pub(super) fn with_installed_lockctl() -> Result<Command> {
    let root = tools::directory("lockctl")?;
    // This shares the workspace's target directory, so only crates with other features are rebuilt.
    let mut install = cargo("install --path lockctl --locked --debug --force --root");
    install.arg(&root);
    run::run(install)?;
    let mut test = test_target(INSTALLED_LOCKCTL)?;
    test.env("LOCK_TEST_LOCKCTL", root.join("bin/lockctl")).envs([servers::ensure_kubernetes()?]);
    Ok(test)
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
    Ok(String::new())
}

/// Checks the dependencies against `deny.toml`. Advisories are left to releases, because they can
/// change without any commit.
fn licenses() -> Result<String> {
    let mut deny = Command::new(tools::from_crates_io("cargo-deny")?);
    deny.args(["--locked", "check", "--hide-inclusion-graph", "bans", "licenses", "sources"]);
    run::run(deny).map(|()| String::new())
}

/// Checks the models of the quorum and the register, including those that need an optimized build.
fn model() -> Result<String> {
    run::run(cargo(
        "test --release -p lock-quorum -p lock-register --lib model -- --include-ignored \
         --show-output --test-threads 1",
    ))?;
    Ok(String::new())
}

/// Checks that the conformance suite catches plausible bugs in the Lua and the SQL.
fn mistakes(session: &mut Session) -> Result<String> {
    let test = "test --workspace --all-features --no-fail-fast --lib --test all";
    session.run(cargo(&format!("{test} -- --ignored mistakes::"))).map(|()| String::new())
}

/// Simulates a year of scheduled jobs, which needs an optimized build.
fn year() -> Result<String> {
    run::run(cargo(
        "test --release -p lock-recipes --all-features --test behaviour one_year -- --ignored \
         --show-output",
    ))?;
    Ok(String::new())
}

/// Compiles the packages that users download, and tests the example backend against them.
fn packages() -> Result<String> {
    package::package()?;
    let directory = package::with_packages(Path::new("examples/backend"))?;
    report::conformance(&directory, &[]).map(|_| String::new())
}
