//! Which tests belong to the quick tier, and which only the nightly tier runs. CI runs all others.

use super::{
    binaries::Binary,
    cases::{CLIENT_CASES, Cases, LINK_CASES, LOCK_CASES},
};
use crate::run::{Result, try_all};

/// The binary with the suites on a single Redis server.
pub(super) const ONE_REDIS: &str = "lock-redis/one_server";

/// The quick tier: binaries, with [filters](matches()) for their tests. It also has the
/// [`BASIC_FAMILIES`] on Redis. None of the binaries may depend on the facade, because that would
/// compile every store.
const QUICK: [(&str, &[&str]); 4] = [
    ("lock-tests/client", &[""]),
    ("lock-tests/logs", &[""]),
    ("lock-tests/memory", &["memory_paused::", "memory_clients::", "memory_factory::"]),
    (ONE_REDIS, &["commands::", "wire::"]),
];

/// The crates whose unit tests the quick tier has too, unless `test ci` follows and runs them.
const QUICK_UNIT_TESTS: [&str; 3] = ["lock-core", "lock-memory", "lock-recipes"];

/// The test targets that CI runs although `cargo test` does not.
const ALSO_IN_CI: [(&str, &str); 3] =
    [("lock-redis", "distributed"), ("lock-kubernetes", "cluster"), ("lockctl", "stores")];

/// The test targets that repeat a store's suites in another configuration. The nightly tier runs
/// them at [`CI_EFFORT`], like the suites on Valkey and MySQL.
pub(super) const VARIANTS: [&str; 5] = [
    "lock-mysql/mysql_polling",
    "lock-postgres/behind_a_pooler",
    "lock-postgres/sqlx_conformance",
    "lock-redis/topologies",
    "lock-sqlite/sqlite_polling",
];

/// The variable that gives the suites fixed numbers of rounds and of random schedules.
pub(super) const CI_EFFORT: (&str, &str) = ("LOCK_TESTKIT_TIER", "ci");

/// The test in `lockctl/stores` that starts a Kubernetes server.
pub(super) const LOCKCTL_ON_KUBERNETES: &str = "kubernetes";

/// The filter for the slow-link suites.
pub(super) const LINK_SUITES: &str = "_links::";

/// The lock suites on real stores, other than the one on a single Redis server.
const LOCK_SUITES: [&str; 10] = [
    "redis_cluster",
    "redlock_of_3",
    "postgres_with_every_hook",
    "mariadb",
    "sqlite",
    "etcd",
    "kubernetes",
    "dynamodb",
    "minio_locks",
    "azurite_locks",
];

/// The client suites on real stores, other than the one on a single Redis server.
const CLIENT_SUITES: [&str; 11] = [
    "redis_pool",
    "redis_cluster",
    "redlock",
    "postgres",
    "mariadb_clients",
    "sqlite",
    "etcd_clients",
    "kubernetes_clients",
    "dynamodb_clients",
    "minio_clients",
    "azurite_clients",
];

/// The suites on a single Redis server. They keep the cases that test only the client, so that
/// every change runs them against a real server.
pub(super) const REDIS_LOCK_SUITE: &str = "redis_tcp";
const REDIS_CLIENT_SUITE: &str = "redis";

/// The families of lock cases that test the client, which is the same on every store.
const CLIENT_ONLY: [&str; 4] = ["guard", "loss", "release", "waiting"];

/// The families of lock cases whose logic a store shares with others. They test the Lua scripts or
/// the register's records, which CI covers on a single Redis server, on MariaDB and on SQLite.
const COVERED_ELSEWHERE: [(&str, &[&str]); 2] = [
    (
        "redis_cluster",
        &[
            "owner",
            "expiry",
            "fencing",
            "floor",
            "undo",
            "extremes",
            "value_lifetime",
            "every_grant",
            "duplicate_requests",
            "permits",
            "semaphores",
            "queue_modes",
        ],
    ),
    (
        "kubernetes",
        &[
            "owner",
            "floor",
            "undo",
            "one_owner_many_keys",
            "every_grant",
            "duplicate_requests",
            "shared",
            "permits",
            "semaphores",
            "queue_modes",
        ],
    ),
];

/// The lock suites on the cloud stores, which are registers like SQLite and Kubernetes.
const CLOUD_SUITES: [&str; 3] = ["dynamodb", "minio_locks", "azurite_locks"];

/// The families of lock cases that depend on the store's requests, connections, names and clock.
/// CI runs no others on the cloud stores.
const BASIC_FAMILIES: [&str; 13] = [
    "exclusion",
    "fencing",
    "keys",
    "similar_keys",
    "list_and_revoke",
    "list_pages",
    "values",
    "long_ttls",
    "foreign",
    "store_id",
    "connections",
    "outages",
    "runtimes",
];

/// The families of client cases that test the recipes, which are the same on every store.
const RECIPES: [&str; 5] = [
    "recipe jobs",
    "recipe leaders",
    "recipe sets",
    "recipe_process contention",
    "recipe_process schedule",
];

/// The family of client cases that start dozens of processes.
const CROWDS: &str = "process tickets";

/// The families of client cases that inject faults into a store and its connections.
const FAULTS: [&str; 4] =
    ["asynchronous faults", "blocking runtimes", "blocking renewals", "process contention"];

/// The tests that assert a latency of under two seconds.
pub(super) const LATENCY_BOUNDS: [&str; 6] = [
    "batches::held_key_costs_the_other_members_no_time_on_a_slow_link",
    "outages::wait_on_a_frozen_server_ends_soon_after_its_timeout",
    "waiting::a_foreign_release_is_noticed_soon",
    "waiting::disconnected_waiter_is_skipped_immediately",
    "waiting::killed_subscription_is_reopened",
    "waiting::foreign_lockers::dead_head_is_skipped_when_a_pause_is_due",
];

/// The lock cases that sleep for minutes in the nightly tier, and are skipped in the others.
const LONG_SLEEPS: [&str; 3] = [
    "m3_waiters_keep_their_places_during_a_long_wait",
    "u1_a_tombstone_lasts_for_a_minute",
    "u1_r14_a_cut_request_does_not_outlive_its_tombstone",
];

pub(super) fn sleeps_for_minutes(test: &str) -> bool {
    LONG_SLEEPS.iter().any(|filter| matches(test, filter))
}

/// Returns whether one of CI's tests needs a Kubernetes server.
pub(super) fn needs_kubernetes(binary: &str, test: &str) -> bool {
    binary == "lock-kubernetes/cluster"
        || (binary == "lockctl/stores" && test == LOCKCTL_ON_KUBERNETES)
}

/// Returns whether a filter selects a test. An empty filter selects all, one that ends in `::`
/// selects a module, and any other is the end of a name.
pub(super) fn matches(test: &str, filter: &str) -> bool {
    if filter.ends_with("::") { test.contains(filter) } else { test.ends_with(filter) }
}

/// Returns whether a list of binaries and their filters selects a test.
pub(super) fn is_listed(list: &[(&str, &[&str])], binary: &str, test: &str) -> bool {
    let own = list.iter().filter(|(name, _)| *name == binary);
    own.flat_map(|(_, filters)| *filters).any(|filter| matches(test, filter))
}

pub(super) fn is_quick(binary: &str, test: &str) -> bool {
    let on_redis = || tests(&[REDIS_LOCK_SUITE], LOCK_CASES, &BASIC_FAMILIES);
    is_listed(&QUICK, binary, test)
        || (binary == ONE_REDIS && on_redis().iter().any(|case| matches(test, case)))
}

pub(super) fn has_quick_unit_tests(binary: &str) -> bool {
    binary.strip_suffix("/lib").is_some_and(|name| QUICK_UNIT_TESTS.contains(&name))
}

/// Returns a function that tells whether a binary's test runs for every change, rather than only in
/// the nightly tier.
pub(super) fn in_ci() -> impl Fn(&str, &str) -> bool {
    let deferred = slow_only();
    move |binary, test| binary == ONE_REDIS || !deferred.iter().any(|filter| matches(test, filter))
}

/// Returns whether CI builds a test target that `cargo test` leaves out.
pub(super) fn is_also_in_ci(binary: &str) -> bool {
    ALSO_IN_CI.iter().any(|&target| binary.split_once('/') == Some(target))
}

/// Returns Cargo's options for building the quick tier with its unit tests. They name the packages,
/// because `--workspace --lib` would compile every store.
pub(super) fn quick_targets(has_redis: bool) -> String {
    let mut options = format!("--lib -p {}", QUICK_UNIT_TESTS.join(" -p "));
    for (name, _) in QUICK.iter().filter(|(name, _)| has_redis || *name != ONE_REDIS) {
        options += &format!(" -p {}", name.replace('/', " --test "));
    }
    options
}

/// Returns Cargo's options for building the quick tier before `test ci`. `--workspace` resolves the
/// same features as the other tiers, which can therefore reuse the build.
pub(super) fn quick_targets_before_ci() -> String {
    let targets = QUICK.iter().filter_map(|(name, _)| Some(name.split_once('/')?.1));
    format!("--workspace --test {}", targets.collect::<Vec<_>>().join(" --test "))
}

/// Returns Cargo's options for building what CI runs, in one package or in all. That can take two
/// builds, because Cargo ignores `--test` beside `--tests`.
pub(super) fn ci_targets(package: Option<&str>) -> Vec<String> {
    let packages = package.map_or("--workspace".to_owned(), |name| format!("-p {name}"));
    let more = ALSO_IN_CI.iter().filter(|(owner, _)| package.is_none_or(|name| name == *owner));
    let more: String = more.map(|(_, target)| format!(" --test {target}")).collect();
    let mut builds = vec![format!("{packages} --tests --examples")];
    builds.extend((!more.is_empty()).then_some(packages + &more));
    builds
}

/// Fails if this file names a test that CI's binaries lack, such as a suite that has been renamed.
pub(super) fn check_names(binaries: &[Binary]) -> Result {
    try_all(QUICK.iter().chain(&super::schedule::SIMULATED), |(name, filters)| {
        let own: Vec<_> = binaries.iter().filter(|binary| binary.name == *name).cloned().collect();
        check_filters(&own, filters).map_err(|error| format!("{name}: {error}"))
    })?;
    check_filters(binaries, &[slow_only(), locks()].concat())?;
    check_filters(binaries, &LONG_SLEEPS)
}

/// Fails if a filter matches no test.
pub(super) fn check_filters(binaries: &[Binary], filters: &[impl AsRef<str>]) -> Result {
    try_all(filters.iter().map(AsRef::as_ref), |filter| {
        let mut tests = binaries.iter().flat_map(|binary| &binary.tests);
        match tests.any(|test| matches(test, filter)) {
            true => Ok(()),
            false => Err(format!("no test matches `{filter}`")),
        }
    })
}

/// Lists the tests that `test ci` leaves to the nightly tier, unless they are in [`ONE_REDIS`].
fn slow_only() -> Vec<String> {
    let client_only = tests(&LOCK_SUITES, LOCK_CASES, &CLIENT_ONLY);
    let covered = COVERED_ELSEWHERE.map(|(suite, families)| tests(&[suite], LOCK_CASES, families));
    let mut others = LOCK_CASES.families();
    others.retain(|family| !BASIC_FAMILIES.contains(family));
    let cloud = tests(&CLOUD_SUITES, LOCK_CASES, &others);
    let recipes = tests(&CLIENT_SUITES, CLIENT_CASES, &RECIPES);
    let crowds = tests(&CLIENT_SUITES, CLIENT_CASES, &[CROWDS]);
    let bounds = LATENCY_BOUNDS.map(str::to_owned).to_vec();
    let links = tests(&[LINK_SUITES.trim_end_matches(':')], LINK_CASES, &["link variations"]);
    [client_only, covered.concat(), cloud, volume(), load(), recipes, crowds, bounds, links]
        .concat()
}

/// Lists the lock cases on every store, except those in [`volume`].
pub(super) fn locks() -> Vec<String> {
    let suites = [&[REDIS_LOCK_SUITE][..], &LOCK_SUITES].concat();
    let mut locks = tests(&suites, LOCK_CASES, &LOCK_CASES.families());
    let volume = volume();
    locks.retain(|test| !volume.contains(test));
    locks
}

/// Lists the lock cases with hundreds of keys or owners.
pub(super) fn volume() -> Vec<String> {
    tests(&LOCK_SUITES, LOCK_CASES, &["large_numbers"])
}

/// Lists the tests that keep both cores busy while leases must be renewed.
pub(super) fn load() -> Vec<String> {
    let mut load = tests(&all_client_suites(), CLIENT_CASES, &["asynchronous load"]);
    load.push("frozen_master_costs_none_of_2000_locks_on_the_others".to_owned());
    load.push("hundreds_of_locks_survive_a_follower_that_is_far_from_the_leader".to_owned());
    load
}

/// Lists the client cases that [`load`] does not.
pub(super) fn faults_and_recipes() -> Vec<String> {
    let tickets = ["asynchronous tickets", CROWDS];
    tests(&all_client_suites(), CLIENT_CASES, &[&FAULTS[..], &RECIPES, &tickets].concat())
}

fn all_client_suites() -> Vec<&'static str> {
    [&[REDIS_CLIENT_SUITE][..], &CLIENT_SUITES].concat()
}

/// Names the cases of some families in each of the suites.
fn tests(suites: &[&str], list: Cases, families: &[&str]) -> Vec<String> {
    let cases: Vec<_> = families.iter().flat_map(|family| list.in_family(family)).collect();
    let of_suite = |suite| cases.iter().map(move |case| format!("{suite}::{case}"));
    suites.iter().flat_map(of_suite).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_family_has_cases() {
        let covered = COVERED_ELSEWHERE.iter().flat_map(|(_, families)| *families);
        for family in
            CLIENT_ONLY.iter().chain(&["large_numbers"]).chain(&BASIC_FAMILIES).chain(covered)
        {
            assert!(LOCK_CASES.in_family(family).count() > 0, "{family}");
        }
        assert!(LINK_CASES.in_family("link variations").count() > 0);
        for family in RECIPES.iter().chain(&FAULTS) {
            assert!(CLIENT_CASES.in_family(family).count() > 0, "{family}");
        }
    }

    #[test]
    fn what_ci_leaves_out_runs_with_default_timeouts() {
        let bounds = LATENCY_BOUNDS.map(str::to_owned).to_vec();
        let quiet = [bounds, locks(), volume(), load(), faults_and_recipes()].concat();
        for test in slow_only() {
            assert!(quiet.contains(&test) || matches(&test, LINK_SUITES), "{test}");
        }
    }

    #[test]
    fn every_variant_is_a_test_target() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for name in VARIANTS {
            assert!(root.join(name.replace('/', "/tests/") + ".rs").exists(), "{name}");
        }
    }

    #[test]
    fn a_name_does_not_select_a_longer_one() {
        assert!(matches("suites::etcd::t1_is_kept", "etcd::t1_is_kept"));
        assert!(!matches("suites::etcd::t1_is_kept_whatever_granted_it", "etcd::t1_is_kept"));
        assert!(matches("suites::etcd::t1_is_kept", "etcd::"));
    }

    #[test]
    fn every_client_case_runs_with_default_timeouts() {
        let quiet = [load(), faults_and_recipes()].concat();
        for (_, case) in CLIENT_CASES.all() {
            assert!(quiet.contains(&format!("etcd_clients::{case}")), "{case}");
        }
    }
}
