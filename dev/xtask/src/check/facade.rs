//! Checks that every public type of our crates can be named through `leasehold`.
//!
//! The lint `unnameable_types` gives each of them a path in its own crate. The facade must then
//! re-export every item in the root of `lock-core`, and every other crate that it compiles.

use std::collections::BTreeSet;

use crate::{
    api::exports::{self, Export},
    manifest,
    run::{Result, cargo, output},
    sources::read,
};

/// A module of `lock-core` that has only prose. In the facade, this is the name of `lock-recipes`.
const PROSE: &str = "recipes";

/// The facade itself, the crate whose items are at its root, and one that has no public API.
const NOT_A_MODULE: [&str; 3] = ["leasehold", "lock-core", "lock-cloud"];

/// The crates whose feature `tls` the facade must not name. It enables what that feature does.
const TLS_THROUGH_CORE: [&str; 3] = ["lock-dynamodb", "lock-kubernetes", "lock-object-store"];

/// Lists the items, crates and features that the facade lacks.
pub(super) fn check() -> Result<Vec<String>> {
    let facade = exports::of(&read("leasehold/src/lib.rs")?);
    let core = exports::of(&read("lock-core/src/lib.rs")?);
    let missing = core.iter().filter(|item| {
        let is_same =
            |other: &Export| other.name == item.name && other.path.starts_with("lock_core::");
        item.name != PROSE && !facade.iter().any(is_same)
    });
    let mut problems: Vec<_> =
        missing.map(|item| format!("leasehold must re-export lock_core::{}", item.name)).collect();

    let libraries = manifest::libraries()?;
    for feature in manifest::features("leasehold")? {
        let enabled = enabled_by(&format!("--features {feature}"), &libraries)?;
        let is_on = |feature: &str| enabled.contains(&("leasehold".into(), feature.into()));
        let crates: BTreeSet<_> = enabled.iter().map(|(name, _)| name.as_str()).collect();
        for name in crates.into_iter().filter(|name| !NOT_A_MODULE.contains(name)) {
            let path = name.replace('-', "_");
            let mut exports = facade.iter().filter(|item| item.path == path);
            if !exports.any(|item| item.feature.as_deref().is_none_or(is_on)) {
                problems.push(format!("the feature `{feature}` must make leasehold export {name}"));
            }
        }
    }
    let forwarded = enabled_by("--all-features", &libraries)?;
    for name in libraries {
        for feature in manifest::features(&name)? {
            let is_exempt =
                feature == "internals" || (feature == "tls" && TLS_THROUGH_CORE.contains(&&*name));
            if !is_exempt && !forwarded.contains(&(name.clone(), feature.clone())) {
                problems.push(format!("no feature of leasehold enables {name}/{feature}"));
            }
        }
    }
    Ok(problems)
}

/// Lists our crates in a build of the facade, each paired with every feature that it has there, or
/// with an empty string if it has none.
fn enabled_by(selection: &str, libraries: &[String]) -> Result<BTreeSet<(String, String)>> {
    let args = "tree --locked -p leasehold -e normal --prefix none --format {p}|{f}|";
    let mut enabled = BTreeSet::new();
    for line in output(cargo(&format!("{args} {selection}")))?.lines() {
        let name = line.split(' ').next().unwrap_or_default();
        if libraries.iter().any(|library| library == name) {
            let features = line.split('|').nth(1).unwrap_or_default().split(',');
            enabled.extend(features.map(|feature| (name.to_owned(), feature.to_owned())));
        }
    }
    Ok(enabled)
}
