//! Checks that the first tier ran the lock suite on every store.

use std::collections::{BTreeMap, BTreeSet};

use crate::run::Result;

/// Each store, and the last segment of its suite's name.
const STORES: [(&str, &str); 5] = [
    ("Redis", "redis_tcp"),
    ("PostgreSQL", "postgres_with_every_hook"),
    ("MariaDB", "mariadb"),
    ("SQLite", "sqlite"),
    ("etcd", "etcd"),
];

/// The suite whose cases define a full run. Names alone are not enough, because the much smaller
/// register and factory suites can have the same ones.
const REFERENCE: &str = "memory_paused";

/// Fails unless the conformance report has every lock case for every store, other than those in
/// `deferred`, whose entries look like `suite::case`.
pub(super) fn check(report: &str, deferred: &[String]) -> Result {
    let mut suites: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for line in report.lines() {
        let mut columns = line.split('\t');
        if let (Some(suite), Some(case)) = (columns.next(), columns.next()) {
            suites.entry(suite).or_default().insert(case);
        }
    }
    let named = |name: &'static str| {
        let suites = suites.iter().filter(move |(path, _)| path.rsplit("::").next() == Some(name));
        suites.map(|(_, cases)| cases)
    };
    let Some(all) = named(REFERENCE).max_by_key(|cases| cases.len()) else {
        return Err(format!("the conformance suite `{REFERENCE}` did not run"));
    };
    let is_complete = |suite: &'static str| {
        let is_deferred = |case: &&str| deferred.contains(&format!("{suite}::{case}"));
        named(suite).any(|ran| all.difference(ran).all(is_deferred))
    };
    let missing = STORES.iter().filter(|(_, suite)| !is_complete(suite));
    let missing: Vec<_> = missing.map(|(store, suite)| format!("{store} (`{suite}`)")).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(format!("the full lock suite did not run on {}", missing.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(suites: &[&str]) -> String {
        let lines = |suite| format!("{suite}\te1_a\tlaw E1\tshown\t0\n{suite}\tf1_b\t\tshown\t0\n");
        suites.iter().map(lines).collect()
    }

    #[test]
    fn every_store_needs_every_lock_case() {
        let others = report(&[
            "conformance::memory_paused",
            "servers::conformance::redis_tcp",
            "all::conformance::postgres_with_every_hook",
            "conformance::sqlite",
            "server::suites::etcd",
        ]);
        assert_eq!(check(&(others.clone() + &report(&["conformance::mariadb"])), &[]), Ok(()));

        let expected = Err("the full lock suite did not run on MariaDB (`mariadb`)".to_owned());
        for incomplete in [
            "",
            "lock_mysql::register::tests::mariadb\tno_version_comes_again\t\tshown\t0\n",
            "conformance::mariadb\te1_a\tlaw E1\tshown\t0\n",
        ] {
            assert_eq!(check(&(others.clone() + incomplete), &[]), expected, "{incomplete}");
        }
        assert!(check("", &[]).is_err());

        let short = others + "conformance::mariadb\te1_a\tlaw E1\tshown\t0\n";
        assert_eq!(check(&short, &["mariadb::f1_b".to_owned()]), Ok(()));
        assert_eq!(check(&short, &["sqlite::f1_b".to_owned()]), expected);
    }
}
