//! Runs the tests: the first tier, which every change must pass, slower groups called parts, and
//! the soak run.

mod background;
mod examples;
mod known;
mod libtest;
mod mysql;
mod parts;
mod released;
mod scratch;
mod servers;
mod session;
mod soak;
mod stores;
mod tiers;

use std::{
    env,
    hash::{BuildHasher, RandomState},
    process::ExitCode,
};

use crate::run::{Result, cargo};
use background::Background;
use session::Session;
pub(crate) use soak::soak;

const SEED: &str = "LOCK_TESTKIT_SEED";

/// Runs what every change must pass: the tests of every crate, and the examples.
pub(crate) fn test() -> Result<ExitCode> {
    let mut session = Session::begin()?;
    first_tier(&mut session);
    let parts = parts::names()?.join(", ");
    session.note(format!("not run: {parts}; `cargo xtask test all` runs them"));
    session.note("the tests that were filtered out run in `cargo xtask soak`".to_owned());
    Ok(session.end())
}

/// Runs every test and every part, including the slow cases, with a fresh random seed.
pub(crate) fn all() -> Result<ExitCode> {
    let seed = env::var(SEED).ok().filter(|seed| !seed.is_empty());
    let seed = seed.unwrap_or_else(|| RandomState::new().hash_one(()).to_string());
    let mut session = Session::begin()?;
    let note = format!("random seed: {SEED}={seed}");
    println!("{note}");
    session.note(note);
    session.set_variable(SEED, seed);
    session.include_soak_tests();
    session.set_variable("LOCK_TESTKIT_SLOW", "1".to_owned());
    let mut names = parts::names()?;
    names.retain(|name| !background::PARTS.contains(&name.as_str()));
    let background = Background::start()?;
    first_tier(&mut session);
    for name in names {
        parts::run(&mut session, &name);
    }
    session.step("background parts", |_| background.finish());
    Ok(session.end())
}

/// Runs the named parts.
pub(crate) fn parts(names: &[&str]) -> Result<ExitCode> {
    let known = parts::names()?;
    if let Some(name) = names.iter().find(|name| !known.iter().any(|known| known == *name)) {
        return Err(format!("unknown part `{name}`; available parts: {}", known.join(", ")));
    }
    let mut session = Session::begin()?;
    for name in names {
        parts::run(&mut session, name);
    }
    Ok(session.end())
}

/// Runs `cargo test` with these arguments, after installing any missing servers.
pub(crate) fn cargo_test(arguments: &[&str]) -> Result<ExitCode> {
    let mut session = Session::begin()?;
    // Cargo ignores `-p` when `--workspace` is given.
    let workspace = if selects_a_package(arguments) { "" } else { "--workspace" };
    let mut test = cargo(&format!("test {workspace} --all-features --no-fail-fast"));
    test.args(arguments).envs(env::var_os(mysql::VARIABLE).map(|value| (mysql::VARIABLE, value)));
    session.step("cargo test", |session| session.run(test).map(|()| String::new()));
    Ok(session.end())
}

fn first_tier(session: &mut Session) {
    session.step("workspace", |session| {
        session.run_tier(cargo("test --workspace --all-features --no-fail-fast"))?;
        stores::check(&session.report_text(), &tiers::soak_only()).map(|()| String::new())
    });
    session.step("examples", examples::run_all);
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
