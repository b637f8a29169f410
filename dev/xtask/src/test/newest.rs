//! Runs each store with the newest version of its driver that the manifests admit.
//!
//! Those are the versions that a new program gets. The other tests use the lock file, which
//! falls behind, and a driver can change its behaviour and still compile.

use std::{path::Path, process::Command};

use super::{downloads, session::Session};
use crate::{
    manifest,
    run::{self, Result, cargo, output, try_all},
    sources, tools, versions,
};

/// The drivers whose versions the summary lists.
const DRIVERS: [&str; 10] = [
    "aws-config",
    "aws-sdk-dynamodb",
    "deadpool",
    "h2",
    "kube",
    "mysql_async",
    "object_store",
    "redis",
    "rusqlite",
    "tokio-postgres",
];

/// The drivers with a range of incompatible versions, each after the crate that uses it.
const WIDE_RANGES: [(&str, &str); 2] = [("lock-kubernetes", "kube"), ("lock-sqlite", "rusqlite")];

/// `lockctl` on every store, and the tests of the two crates that assume most about their drivers.
const TESTS: &str = "test --profile dev -p lockctl -p lock-kubernetes -p lock-object-store \
                     --all-features --no-fail-fast --lib --test stores --test cluster \
                     --test buckets -- --skip conformance::";

pub(super) fn run(session: &mut Session) -> Result<String> {
    session.download(&downloads::ALL)?;
    let root = tools::empty_directory("newest-drivers/sources")?;
    sources::copy_to(&root)?;
    let versions = resolve(&root)?;
    let mut tests = cargo_in(&root, TESTS)?;
    // As `cargo install` builds it, without the features that other crates enable.
    tests.env("LOCK_TEST_LOCKCTL", versions::install_lockctl()?);
    session.run(tests)?;
    Ok(versions)
}

/// Replaces the lock file of the copy, and returns the drivers' versions.
fn resolve(root: &Path) -> Result<String> {
    run::run(cargo_in(root, "generate-lockfile")?)?;
    let list = "tree -p lockctl --all-features --edges normal --prefix none";
    let tree = output(cargo_in(root, list)?)?;
    let version = |driver: &str| {
        let mut lines =
            tree.lines().filter_map(|line| line.strip_prefix(driver)?.strip_prefix(" v"));
        let version = lines.next().and_then(|rest| rest.split(' ').next());
        version.ok_or_else(|| format!("`lockctl` does not depend on `{driver}`"))
    };

    // Another dependency could keep a driver at an old version, and this part would show nothing.
    try_all(WIDE_RANGES, |(member, driver)| {
        let range = manifest::requirement(member, driver)?;
        let selected = version(driver)?;
        match last_series(&range) {
            Some(series) if selected.starts_with(&series) => Ok(()),
            _ => Err(format!("Cargo selected `{driver}` {selected}, not the end of `{range}`")),
        }
    })?;

    let versions = DRIVERS.iter().map(|driver| Ok(format!("{driver} {}", version(driver)?)));
    Ok(versions.collect::<Result<Vec<_>>>()?.join(", "))
}

/// Prepares a cargo command in the copy, which disregards the minimum Rust version.
fn cargo_in(root: &Path, words: &str) -> Result<Command> {
    let mut cargo = cargo(words);
    cargo.current_dir(root).env("CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS", "allow");
    cargo.env("CARGO_TARGET_DIR", tools::directory("newest-drivers")?.join("target"));
    cargo.env("CARGO_PROFILE_DEV_DEBUG", "0").env("CARGO_INCREMENTAL", "0");
    Ok(cargo)
}

/// Returns what the last versions in a range like `>=4, <6` or `>=0.32, <0.45` start with.
fn last_series(range: &str) -> Option<String> {
    let end = range.split_once('<')?.1;
    let (start, number) = end.split_at(end.rfind('.').map_or(0, |dot| dot + 1));
    Some(format!("{start}{}.", number.parse::<u32>().ok()?.checked_sub(1)?))
}

#[cfg(test)]
mod tests {
    use super::last_series;

    #[test]
    fn finds_the_last_series_of_a_range() {
        assert_eq!(last_series(">=4, <6").unwrap(), "5.");
        assert_eq!(last_series(">=0.32, <0.45").unwrap(), "0.44.");
        assert_eq!(last_series("^1.2"), None);
    }
}
