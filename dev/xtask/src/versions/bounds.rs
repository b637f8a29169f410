//! Compiles against the lowest versions that the manifests allow.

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
