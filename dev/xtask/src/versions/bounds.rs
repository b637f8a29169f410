//! Compiles against the ends of the version ranges that the manifests declare.

use std::{fs, io, path};

use super::copy;
use crate::{
    manifest,
    run::{Result, cargo, run, try_all},
    tools,
};

/// The crates that depend on the cloud libraries, which need higher versions of some dependencies.
const WITH_THE_CLOUD: [&str; 5] =
    ["leasehold", "lock-cloud", "lock-dynamodb", "lock-object-store", "lockctl"];

/// Checks every published crate, with all features, against the lowest version that each direct
/// dependency allows. Indirect dependencies get the newest versions that fit.
///
/// The crates with the cloud libraries are a workspace of their own, so that they cannot raise the
/// versions with which the others are checked.
pub(crate) fn minimal_versions() -> Result<String> {
    let (cloud, others): (Vec<_>, Vec<_>) =
        manifest::published()?.into_iter().partition(|name| WITH_THE_CLOUD.contains(&&**name));
    let without_cloud = copy::workspace("minimal-versions", &others)?;
    let with_cloud = copy::workspace("minimal-versions-cloud", &cloud)?;
    copy::link(&with_cloud, &others, &without_cloud)?;

    try_all([without_cloud, with_cloud], |manifest| {
        let advice = |error| format!("{error}; raise the bound in the crates that need it");
        let mut resolve = cargo("generate-lockfile -Z direct-minimal-versions --manifest-path");
        // This unlocks the unstable flag on stable Cargo. Nothing is compiled with it.
        resolve.arg(&manifest).env("RUSTC_BOOTSTRAP", "1");
        run(resolve).map_err(advice)?;

        let mut check = cargo("check --locked --workspace --all-features --keep-going");
        check.arg("--manifest-path").arg(&manifest).arg("--target-dir").arg(tools::target());
        run(check).map_err(advice)
    })?;
    Ok(format!("{} crates without the cloud libraries, {} with them", others.len(), cloud.len()))
}

/// Checks `lock-sqlite` with the oldest and the newest `rusqlite` that it accepts.
///
/// The program that selects the version is a variant of `compat/peer`. An earlier check has
/// compiled that one's dependencies with the same features, so only a few crates are left.
pub(crate) fn rusqlite_range() -> Result<String> {
    let range = manifest::requirement("lock-sqlite", "rusqlite")?;
    let ends = ends(&range)
        .ok_or_else(|| format!("expected a range like `>=0.32, <0.45`, but found `{range}`"))?;
    let root = tools::directory("rusqlite-range")?;
    let failed = |error: io::Error| format!("failed to prepare {}: {error}", root.display());
    fs::create_dir_all(root.join("src")).map_err(failed)?;
    fs::write(root.join("src/lib.rs"), "").map_err(failed)?;
    let peer = fs::read_to_string("dev/compat/peer/Cargo.toml").map_err(failed)?;
    let peer = peer
        // Without `bundled`, which would compile the C library for each version.
        .replace("lock-sqlite\"", "lock-sqlite\", default-features = false")
        .replace("../../..", &path::absolute(".").map_err(failed)?.to_string_lossy());

    try_all(&ends, |version| {
        // Only one package may link SQLite, so `lock-sqlite` has to use this version too.
        let text = format!("{peer}\n[dependencies.rusqlite]\nversion = \"{version}\"\n");
        fs::write(root.join("Cargo.toml"), text).map_err(failed)?;
        fs::copy("Cargo.lock", root.join("Cargo.lock")).map_err(failed)?;
        let mut check = cargo("check --package lock-sqlite --manifest-path");
        check.arg(root.join("Cargo.toml")).arg("--target-dir").arg(tools::target());
        run(check).map_err(|error| format!("with rusqlite {version}: {error}"))
    })?;
    Ok(format!("rusqlite {}", ends.join(" and ")))
}

/// Returns requirements for the first and the last release in a range like `>=0.32, <0.45`.
fn ends(range: &str) -> Option<[String; 2]> {
    let (first, end) = range.strip_prefix(">=")?.split_once(", <0.")?;
    let patch = if first.matches('.').count() == 1 { ".0" } else { "" };
    Some([format!("={first}{patch}"), format!("0.{}", end.parse::<u32>().ok()?.checked_sub(1)?)])
}

#[cfg(test)]
mod tests {
    use super::ends;

    #[test]
    fn finds_the_ends_of_a_range() {
        assert_eq!(ends(">=0.32, <0.45").unwrap(), ["=0.32.0", "0.44"]);
        assert_eq!(ends(">=0.32.1, <0.45").unwrap(), ["=0.32.1", "0.44"]);
        assert_eq!(ends("0.39"), None);
    }
}
