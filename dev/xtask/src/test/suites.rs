//! Divides the workspace's tests among the parts of the nightly tier.
//!
//! A test belongs to the first of the [`GROUPS`] that selects it, and otherwise to the part
//! `workspace`, unless CI runs it. So no test is left out, and none runs twice.

use super::{
    binaries::{self, Binary},
    downloads,
    schedule::{Pace, Schedule},
    servers,
    session::Session,
    tiers,
};
use crate::run::Result;

/// The variable that makes the tests keep the default timeouts, and their full load.
pub(super) const QUIET_MACHINE: (&str, &str) = ("LOCK_TESTKIT_SOAK", "1");

/// The names of the test targets with the suites of the stores. Several crates share some of them.
const ON_SERVERS: [&str; 12] = [
    "all",
    "behaviour",
    "buckets",
    "cluster",
    "distributed",
    "dynalite",
    "one_server",
    "server",
    "servers",
    "sqlx",
    "sqlx_conformance",
    "topologies",
];

/// The names of the test targets with the suites that need no server.
const IN_MEMORY: [&str; 3] = ["memory", "quorum", "register"];

/// Tests that run together, on a quiet machine.
pub(super) struct Group {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    targets: &'static [&'static str],
    /// Returns the [filters](tiers::matches()) for the tests in those targets.
    filters: fn() -> Vec<String>,
    threads: usize,
}

pub(super) const GROUPS: [Group; 9] = [
    Group {
        name: "latency",
        description: "the tests that assert a latency of under two seconds",
        targets: &ON_SERVERS,
        filters: || owned(&tiers::LATENCY_BOUNDS),
        threads: 2,
    },
    Group {
        name: "locks",
        description: "the lock suites on one provider and on two, with loops that run by the clock",
        targets: &ON_SERVERS,
        filters: tiers::locks,
        threads: 8,
    },
    Group {
        name: "volume",
        description: "the lock cases with hundreds of keys or owners",
        targets: &ON_SERVERS,
        filters: tiers::volume,
        threads: 4,
    },
    Group {
        name: "load",
        description: "bursts of jobs and hundreds of renewed locks, one test at a time",
        targets: &ON_SERVERS,
        filters: tiers::load,
        threads: 1,
    },
    Group {
        name: "clients",
        description: "the rest of the client suite on every store, including the recipes",
        targets: &ON_SERVERS,
        filters: tiers::faults_and_recipes,
        threads: 6,
    },
    Group {
        name: "links",
        description: "the whole slow-link suite",
        targets: &ON_SERVERS,
        filters: || owned(&[tiers::LINK_SUITES]),
        threads: 8,
    },
    Group {
        name: "redlock",
        description: "the factory suite with the default node timeout",
        targets: &ON_SERVERS,
        filters: || owned(&["factories::redlock::", "factories::redlocks::"]),
        threads: 8,
    },
    Group {
        name: "sentinel",
        description: "the lock suite through Sentinel",
        targets: &ON_SERVERS,
        filters: || owned(&["sentinel_with_replicas::"]),
        threads: 8,
    },
    Group {
        name: "in-memory",
        description: "the suites on the memory store, a quorum and a register",
        targets: &IN_MEMORY,
        filters: || owned(&[""]),
        threads: 8,
    },
];

impl Group {
    /// Runs the group's tests, and fails if one of its filters matches none.
    pub(super) fn run(&self, session: &mut Session) -> Result<String> {
        let binaries = build(session, self.targets)?;
        tiers::check_filters(&binaries, &(self.filters)())?;

        let group_of = classifier();
        let tests =
            binaries::select(&binaries, |binary, test| group_of(binary, test) == Some(self.name));
        let schedule = Schedule::new(&tests, Pace::full(self.threads));
        session.run_jobs(schedule.with_variable(QUIET_MACHINE))?;
        Ok(count(&tests))
    }
}

/// Returns whether the test target `crate/target` is divided among the groups and `workspace`.
pub(super) fn is_divided(target: &str) -> bool {
    has_target(&ON_SERVERS, target)
}

/// Runs the tests that neither CI nor a group has.
pub(super) fn workspace(session: &mut Session) -> Result<String> {
    // The targets of the stores include some that `--tests` leaves out.
    let mut binaries = build(session, &ON_SERVERS)?;
    let ordinary = binaries::build(&["--workspace --tests"])?.binaries;
    let names: Vec<_> = ordinary.iter().map(|binary| binary.name.as_str()).collect();
    binaries.retain(|binary| !names.contains(&binary.name.as_str()));
    binaries.extend_from_slice(&ordinary);

    let tests = binaries::select(&binaries, leftovers(&names));
    session.run_jobs(Schedule::new(&tests, Pace::full(8)))?;
    Ok(count(&tests))
}

/// Returns a function that tells whether a binary's test is left to [`workspace`]. `ordinary` names
/// the binaries that `cargo test` runs.
fn leftovers(ordinary: &[&str]) -> impl Fn(&str, &str) -> bool {
    let group_of = classifier();
    let in_ci = tiers::in_ci();
    move |binary, test| {
        let is_built = ordinary.contains(&binary) || tiers::is_also_in_ci(binary);
        let is_run = is_built && in_ci(binary, test) && !tiers::sleeps_for_minutes(test);
        !is_run && group_of(binary, test).is_none()
    }
}

/// Runs the lock suite of a single Redis server on Valkey instead.
pub(super) fn valkey(session: &mut Session) -> Result<String> {
    let binaries = build(session, &["one_server"])?;
    let filter = format!("{}::", tiers::REDIS_LOCK_SUITE);
    tiers::check_filters(&binaries, &[&filter])?;

    let tests = binaries::select(&binaries, |_, test| {
        tiers::matches(test, &filter) && !tiers::sleeps_for_minutes(test)
    });
    let schedule = Schedule::new(&tests, Pace::full(8)).with_variable(QUIET_MACHINE);
    let schedule = schedule.with_variable(tiers::CI_EFFORT);
    session.run_jobs(schedule.with_variable(servers::ensure_valkey()?))?;
    Ok(count(&tests))
}

/// Installs the servers, and builds every test target that has one of these names.
fn build(session: &mut Session, targets: &[&str]) -> Result<Vec<Binary>> {
    servers::ensure(&servers::ALL)?;
    session.download(&downloads::ALL)?;
    let selection = format!("--workspace --test {}", targets.join(" --test "));
    Ok(binaries::build(&[selection])?.binaries)
}

/// Returns a function that names the group of a test, given the names of its binary and itself.
fn classifier() -> impl Fn(&str, &str) -> Option<&'static str> {
    let groups = GROUPS.map(|group| (group.name, group.targets, (group.filters)()));
    move |binary, test| {
        // These need no quiet machine, and `workspace` runs them on all stores at once.
        if tiers::sleeps_for_minutes(test) {
            return None;
        }
        let selecting = groups.iter().find(|(_, targets, filters)| {
            has_target(targets, binary) && filters.iter().any(|one| tiers::matches(test, one))
        });
        selecting.map(|(name, ..)| *name)
    }
}

fn has_target(targets: &[&str], binary: &str) -> bool {
    binary.rsplit_once('/').is_some_and(|(_, target)| targets.contains(&target))
}

fn count(binaries: &[Binary]) -> String {
    format!("{} tests", binaries.iter().map(|binary| binary.tests.len()).sum::<usize>())
}

fn owned(filters: &[&str]) -> Vec<String> {
    filters.iter().map(|&filter| filter.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workspace_has_what_neither_ci_nor_a_group_runs() {
        let is_left = leftovers(&["lock-redis/servers", "lock-core/lib"]);
        assert!(is_left("lock-redis/topologies", "redis_pool::a"));
        assert!(is_left("lock-redis/servers", "redis::u1_a_tombstone_lasts_for_a_minute"));
        assert!(is_left("lock-core/lib", tiers::LATENCY_BOUNDS[0]));

        assert!(!is_left("lock-redis/servers", tiers::LATENCY_BOUNDS[0]));
        assert!(!is_left("lock-redis/topologies", "sentinel_with_replicas::a"));
        assert!(!is_left("lock-redis/servers", "a"));
        assert!(!is_left("lock-redis/distributed", "a"));
    }

    #[test]
    fn a_test_belongs_to_the_first_group_that_selects_it() {
        let group_of = classifier();
        let bound = format!("sentinel_with_replicas::{}", tiers::LATENCY_BOUNDS[0]);
        assert_eq!(group_of("lock-redis/topologies", &bound), Some("latency"));
        assert_eq!(
            group_of("lock-redis/topologies", "sentinel_with_replicas::a"),
            Some("sentinel")
        );
        assert_eq!(group_of("lock-tests/memory", "sentinel_with_replicas::a"), Some("in-memory"));
        assert_eq!(group_of("lock-redis/lib", "sentinel_with_replicas::a"), None);
    }
}
