//! Which tests wait for `cargo xtask soak`. Every name is a filter for libtest.

/// The lock, client and slow-link cases, grouped by family.
const LOCK_CASES: &str = include_str!("../../../../lock-testkit/src/cases/list.rs");
const CLIENT_CASES: &str = include_str!("../../../../lock-testkit/src/client/cases.rs");
const LINK_CASES: &str = include_str!("../../../../lock-testkit/src/client/slow_link/mod.rs");

/// The slow-link suites, by the end of their names.
pub(super) const LINK_SUITES: &str = "_links";

/// The lock suites on real stores, other than the one on a single Redis server.
const LOCK_SUITES: [&str; 7] = [
    "redis_cluster",
    "redlock_of_3",
    "postgres_with_every_hook",
    "mariadb",
    "sqlite",
    "etcd",
    "kubernetes",
];

/// The client suites on real stores, other than the one on a single Redis server.
const CLIENT_SUITES: [&str; 8] = [
    "redis_pool",
    "redis_cluster",
    "redlock",
    "postgres",
    "mariadb_clients",
    "sqlite",
    "etcd_clients",
    "kubernetes_clients",
];

/// The suites on a single Redis server. They keep the cases that test only the client, so that
/// every change runs them against a real server.
const REDIS_LOCK_SUITE: &str = "redis_tcp";
const REDIS_CLIENT_SUITE: &str = "redis";

/// The families of lock cases that test the client, which is the same on every store.
const CLIENT_ONLY: [&str; 4] = ["guard", "loss", "release", "waiting"];

/// The families of client cases that test the recipes, which are the same on every store.
const RECIPES: [&str; 5] = [
    "recipe jobs",
    "recipe leaders",
    "recipe sets",
    "recipe_process contention",
    "recipe_process schedule",
];

/// The families of client cases that inject faults into a store and its connections.
const FAULTS: [&str; 3] = ["asynchronous faults", "blocking runtimes", "process contention"];

/// The tests that assert a latency of under two seconds.
pub(super) const LATENCY_BOUNDS: [&str; 6] = [
    "sharing::exhausted_pool_costs_no_short_lease",
    "outages::wait_on_a_frozen_server_ends_soon_after_its_timeout",
    "waiting::a_foreign_release_is_noticed_soon",
    "waiting::disconnected_waiter_is_skipped_immediately",
    "waiting::killed_subscription_is_reopened",
    "waiting::foreign_lockers::dead_head_is_skipped_when_a_pause_is_due",
];

/// Lists the tests that only the soak run and `test all` include.
pub(super) fn soak_only() -> Vec<String> {
    let recipes = tests(&CLIENT_SUITES, CLIENT_CASES, &RECIPES);
    let bounds = LATENCY_BOUNDS.map(str::to_owned).to_vec();
    let links = tests(&[LINK_SUITES], LINK_CASES, &["link variations"]);
    [client_only(), volume(), load(), recipes, bounds, links].concat()
}

/// Lists the lock cases that test the client, on the stores where the first tier omits them.
pub(super) fn client_only() -> Vec<String> {
    tests(&LOCK_SUITES, LOCK_CASES, &CLIENT_ONLY)
}

/// Lists the lock cases with hundreds of keys or owners.
pub(super) fn volume() -> Vec<String> {
    tests(&LOCK_SUITES, LOCK_CASES, &["many"])
}

/// Lists the tests that keep both cores busy while leases must be renewed.
pub(super) fn load() -> Vec<String> {
    let mut load = tests(&all_client_suites(), CLIENT_CASES, &["asynchronous load"]);
    load.push("frozen_master_costs_none_of_2000_locks_on_the_others".to_owned());
    load.push("hundreds_of_locks_survive_a_follower_that_is_far".to_owned());
    load
}

/// Lists the client cases that [`load`] does not.
pub(super) fn faults_and_recipes() -> Vec<String> {
    tests(&all_client_suites(), CLIENT_CASES, &[&FAULTS[..], &RECIPES].concat())
}

/// Returns the filter for the lock suite on a single Redis server.
pub(super) fn redis_lock_suite() -> String {
    format!("{REDIS_LOCK_SUITE}::")
}

fn all_client_suites() -> Vec<&'static str> {
    [&[REDIS_CLIENT_SUITE][..], &CLIENT_SUITES].concat()
}

/// Names the cases of some families in each of the suites.
fn tests(suites: &[&str], list: &str, families: &[&str]) -> Vec<String> {
    let cases: Vec<_> = families.iter().flat_map(|family| cases(list, family)).collect();
    let of_suite = |suite| cases.iter().map(move |case| format!("{suite}::{case}"));
    suites.iter().flat_map(of_suite).collect()
}

/// Reads the block `family { case, … }` of a list.
fn cases<'a>(list: &'a str, family: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let block = list.split_once(&format!("  {family} {{")).unwrap_or_default().1;
    let names = block.split('}').next().unwrap_or_default().split(',');
    names.map(str::trim).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_family_has_cases() {
        for family in CLIENT_ONLY.iter().chain(&["many"]) {
            assert!(cases(LOCK_CASES, family).count() > 0, "{family}");
        }
        assert!(cases(LINK_CASES, "link variations").count() > 0);
        for family in RECIPES.iter().chain(&FAULTS) {
            assert!(cases(CLIENT_CASES, family).count() > 0, "{family}");
        }
    }

    #[test]
    fn the_soak_run_has_every_client_case() {
        let soaked = [load(), faults_and_recipes()].concat();
        let table = CLIENT_CASES.split("macro_rules! blocking").next().unwrap_or_default();
        let listed = table.lines().filter_map(|line| line.trim().strip_suffix(','));
        for case in listed.filter(|line| !line.starts_with("//")) {
            assert!(soaked.contains(&format!("etcd_clients::{case}")), "{case}");
        }
    }
}
