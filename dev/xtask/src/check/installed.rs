//! Pins how `lockctl` differs between a workspace build, which CI tests, and an installed one.
//!
//! In a workspace build, the features that any crate or test enables apply to all of them. A
//! feature that `lockctl` forgets to ask for would therefore go unnoticed, as TLS once did.

use std::collections::BTreeSet;

use crate::run::{Result, cargo, output};

/// The features that the dependencies of `lockctl` have only in a workspace build, and that it
/// works without. Many come with the cloud stores. Nothing that concerns TLS may be added.
const ONLY_IN_THE_WORKSPACE: [(&str, &str); 33] = [
    ("crypto-common", "getrandom rand_core"),
    ("ctutils", "subtle"),
    ("der", "pem std zeroize"),
    ("digest", "const-oid oid"),
    ("either", "use_std"),
    ("event-listener", "default"),
    ("futures-io", "default"),
    ("generic-array", "zeroize"),
    ("getrandom", "std"),
    ("hashbrown", "allocator-api2 default equivalent inline-more raw-entry"),
    ("hmac", "reset"),
    ("hybrid-array", "alloc subtle zeroize"),
    ("hyper", "server"),
    ("hyper-util", "server service"),
    // The facade's `tls-no-provider` only forwards what its `tls` enables as well.
    ("leasehold", "sqlx08 sqlx09 testkit-mocks testkit-processes testkit-proptest tls-no-provider"),
    ("leasehold", "azure dynamodb gcs metrics s3"),
    ("lock-kubernetes", "default"),
    ("lock-postgres", "sqlx08 sqlx09"),
    ("lock-testkit", "internals mocks processes proptest"),
    ("lockctl", "azure dynamodb gcs s3"),
    ("nix", "fs term"),
    ("once_cell", "default"),
    ("rand_core", "alloc getrandom std"),
    ("serde", "rc"),
    ("serde_core", "default rc"),
    ("serde_json", "raw_value"),
    ("signature", "digest rand_core"),
    ("smallvec", "serde"),
    ("spki", "pem std"),
    ("subtle", "const-generics i128"),
    ("tokio", "process"),
    ("tower", "make"),
    ("uuid", "rng v4"),
];

/// Lists the features that only a workspace build has, unless they are pinned.
pub(super) fn check() -> Result<Vec<String>> {
    let tree = |selection: &str| {
        let options = "--locked --target x86_64-unknown-linux-gnu --prefix none --format {p}|{f}|";
        output(cargo(&format!("tree {options} --edges no-proc-macro,{selection}")))
    };
    Ok(unpinned(&tree("normal -p lockctl")?, &tree("normal,dev --workspace --all-features")?))
}

fn unpinned(installed: &str, workspace: &str) -> Vec<String> {
    let installed = features(installed);
    let is_installed = |package| installed.iter().any(|(other, _)| *other == package);
    let mut problems = Vec::new();
    for &(package, feature) in features(workspace).difference(&installed) {
        let name = package.split(' ').next().unwrap_or_default();
        let pins = |(pinned, list): &(&str, &str)| {
            *pinned == name && list.split(' ').any(|one| one == feature)
        };
        if is_installed(package) && !feature.is_empty() && !ONLY_IN_THE_WORKSPACE.iter().any(pins) {
            problems.push(format!(
                "an installed lockctl lacks {name}/{feature}, which the tested one has; enable it \
                 for lockctl or, if it is not needed, list it in {}",
                file!()
            ));
        }
    }
    problems
}

/// Pairs each package in the output of `cargo tree` with every feature that it has, or with an
/// empty string if it has none.
fn features(tree: &str) -> BTreeSet<(&str, &str)> {
    let mut pairs = BTreeSet::new();
    for (package, rest) in tree.lines().filter_map(|line| line.split_once('|')) {
        let list = rest.split('|').next().unwrap_or_default();
        pairs.extend(list.split(',').map(|feature| (package, feature)));
    }
    pairs
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn reports_only_unpinned_features_of_installed_crates() {
        let installed = "rustls v0.23.1|std|\nserde v1.0.0||\n";
        let workspace = "rustls v0.23.1|std,tls12| (*)\nserde v1.0.0|rc|\naxum v0.8.0|json|\n";
        let problems = unpinned(installed, workspace);
        assert_matches!(&problems[..], [one] if one.contains("rustls/tls12"));
    }

    #[test]
    fn no_difference_in_tls_is_pinned() {
        for (name, features) in ONLY_IN_THE_WORKSPACE {
            let features = if name == "leasehold" {
                features.replace("tls-no-provider", "")
            } else {
                features.into()
            };
            let entry = format!("{name} {features}");
            assert!(!["tls", "ring", "webpki"].iter().any(|word| entry.contains(word)), "{entry}");
        }
    }
}
