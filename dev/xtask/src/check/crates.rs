//! Enforces the dependency order of the published crates.

use crate::{
    manifest,
    run::{Result, cargo, output},
};

/// Every published crate, with the workspace crates it may depend on.
///
/// Dev-dependencies are exempt, since every crate is tested with `lock-testkit`.
const MAY_DEPEND_ON: [(&str, &[&str]); 18] = [
    ("lock-core", &[]),
    ("lock-memory", &["lock-core"]),
    ("lock-register", &["lock-core"]),
    ("lock-testkit", &["lock-core", "lock-memory", "lock-recipes", "lock-register"]),
    ("lock-cloud", &["lock-core", "lock-register"]),
    ("lock-dynamodb", &["lock-cloud", "lock-core", "lock-register"]),
    ("lock-etcd", &["lock-core"]),
    ("lock-kubernetes", &["lock-core", "lock-register"]),
    ("lock-metrics", &["lock-core"]),
    ("lock-mysql", &["lock-core", "lock-register"]),
    ("lock-object-store", &["lock-cloud", "lock-core", "lock-register"]),
    ("lock-postgres", &["lock-core"]),
    ("lock-quorum", &["lock-core"]),
    ("lock-recipes", &["lock-core"]),
    ("lock-redis", &["lock-core", "lock-quorum"]),
    ("lock-sqlite", &["lock-core", "lock-register"]),
    (
        "leasehold",
        &[
            "lock-core",
            "lock-dynamodb",
            "lock-etcd",
            "lock-kubernetes",
            "lock-memory",
            "lock-metrics",
            "lock-mysql",
            "lock-object-store",
            "lock-postgres",
            "lock-quorum",
            "lock-recipes",
            "lock-redis",
            "lock-register",
            "lock-sqlite",
            "lock-testkit",
        ],
    ),
    // It needs `lock-core` only for hidden constants, and `lock-kubernetes` only for a feature.
    ("lockctl", &["leasehold", "lock-core", "lock-kubernetes"]),
];

/// Lists the dependencies between published crates that [`MAY_DEPEND_ON`] does not allow.
pub(super) fn check() -> Result<Vec<String>> {
    let published = manifest::published()?;
    let mut problems = Vec::new();
    for name in &published {
        let args = "tree -e normal,build --all-features --target all --depth 1 --prefix none -p";
        problems.extend(violations(name, &output(cargo(&format!("{args} {name}")))?, &published));
    }
    Ok(problems)
}

/// Lists the crates that use `lock-harness` as a normal or build dependency.
pub(super) fn harness_dependents() -> Result<Vec<String>> {
    let tree = output(cargo(
        "tree --workspace -e normal,build --all-features --target all --depth 1 --prefix none \
         --invert lock-harness",
    ))?;
    let names = tree.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    Ok(names.map(|name| format!("{name} may use lock-harness only as a dev-dependency")).collect())
}

/// Lists a crate's disallowed dependencies. Each line of `tree` starts with a crate name, and the
/// first line is the crate itself.
fn violations(name: &str, tree: &str, published: &[String]) -> Vec<String> {
    let Some((_, allowed)) = MAY_DEPEND_ON.iter().find(|(package, _)| *package == name) else {
        return vec![format!("add {name} to `MAY_DEPEND_ON` in dev/xtask/src/check/crates.rs")];
    };
    let names = tree.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    let ours = names.filter(|package| published.iter().any(|other| other == package));
    ours.filter(|package| !allowed.contains(package))
        .map(|package| format!("{name} must not depend on {package}"))
        .collect()
}

#[cfg(test)]
mod tests {
    fn violations(name: &str, tree: &str) -> Vec<String> {
        let published = ["lock-core", "lock-memory", "lock-redis", "lock-new"].map(str::to_owned);
        super::violations(name, tree, &published)
    }

    #[test]
    fn reports_disallowed_dependency() {
        assert_eq!(
            violations("lock-core", "lock-core v0.1.0 (/x)\nlock-memory v0.1.0\nurl v2.0.0\n"),
            ["lock-core must not depend on lock-memory"]
        );
        assert!(
            violations("lock-redis", "lock-redis v0.1.0\nlock-core v0.1.0\nredis v1.0.0")
                .is_empty()
        );
    }

    #[test]
    fn reports_crate_missing_from_the_table() {
        assert_eq!(
            violations("lock-new", "lock-new v0.1.0"),
            ["add lock-new to `MAY_DEPEND_ON` in dev/xtask/src/check/crates.rs"]
        );
    }
}
