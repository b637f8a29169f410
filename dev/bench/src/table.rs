//! The main table: each store against its rival, over loopback and through the relay.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::library::Library;
use crate::machine::{OneCore, hardware};
use crate::relay::Link;
use crate::scenario::{self, Sample, Scenario};
use crate::stats::{Unit, median, rounded};
use crate::store::{Reach, Store};
use crate::{Options, relay, team};

const LOOPBACK: &str = "loopback";
const DELAYED: &str = "1ms";
const NETWORKS: [&str; 2] = [LOOPBACK, DELAYED];

/// Every contender's rounds on one network: this build, the baseline if any, and the rival.
type Rounds = Vec<Vec<Sample>>;

pub(crate) fn run(options: &Options, stores: &'static [Store], filters: &[&str]) -> Result<()> {
    let rows = select(stores, filters)?;
    let mut versions = BTreeSet::new();
    let mut changes = Vec::new();
    let mut failures = 0;
    println!("{}", header("Store and rival", "Rival"));
    for (store, scenario) in rows {
        match measure(options, store, scenario, filters, &mut versions) {
            Ok(networks) => {
                let title = format!("{} vs. {}", store.title, store.rival.0);
                println!("{}", row(&title, scenario, &networks, options.builds.len()));
                changes.push(row(store.title, scenario, &networks, 1));
            }
            // The remaining rows are still worth measuring.
            Err(error) => {
                eprintln!("error: {} {}: {error:#}", store.name, scenario.name);
                failures += 1;
            }
        }
    }
    if options.builds.len() > 1 {
        println!("\n{}\n{}", header("Store", "Baseline"), changes.join("\n"));
    }
    let setup: Vec<_> = [hardware()?].into_iter().chain(versions).collect();
    let _core = OneCore::pin()?;
    let [direct, relayed] = relay::round_trips()?.map(|time| Unit::Seconds.summary(&[time]));
    println!("\n{}.", setup.join("; "));
    println!("Measured round trip: {direct} on loopback, {relayed} with the added delay.");
    ensure!(failures == 0, "{failures} of the rows failed");
    Ok(())
}

/// Returns the rows that match the filters. Filters of the same kind are alternatives.
fn select(
    all: &'static [Store],
    filters: &[&str],
) -> Result<Vec<(&'static Store, &'static Scenario)>> {
    let stores: Vec<_> = all.iter().map(|store| store.name).collect();
    let scenarios = all.iter().flat_map(|store| store.rows).chain(&scenario::ALL);
    let scenarios = Vec::from_iter(BTreeSet::from_iter(scenarios.map(|scenario| scenario.name)));
    let known = [&stores[..], &scenarios, &NETWORKS].concat();
    for filter in filters {
        let known_list = known.join(", ");
        ensure!(known.contains(filter), "unknown filter `{filter}`; expected one of {known_list}");
    }
    let names_a_scenario = scenarios.iter().any(|name| filters.contains(name));
    let mut rows = Vec::new();
    for store in all.iter().filter(|store| allows(filters, &stores, store.name)) {
        let is_row = |name| store.rows.iter().any(|row| row.name == name);
        let others = scenario::ALL.into_iter().filter(|one| names_a_scenario && !is_row(one.name));
        for scenario in store.rows.iter().copied().chain(others) {
            if allows(filters, &scenarios, scenario.name)
                && (scenario.processes == 1 || store.reach != Reach::Process)
                && NETWORKS.iter().any(|network| runs_on(filters, store, network))
            {
                rows.push((store, scenario));
            }
        }
    }
    ensure!(!rows.is_empty(), "no benchmark matches `{}`", filters.join(" "));
    Ok(rows)
}

/// Returns whether the filters include `name`, or no other name of its kind.
fn allows(filters: &[&str], kind: &[&str], name: &str) -> bool {
    filters.contains(&name) || !kind.iter().any(|other| filters.contains(other))
}

fn runs_on(filters: &[&str], store: &Store, network: &str) -> bool {
    allows(filters, &NETWORKS, network) && (network == LOOPBACK || store.reach == Reach::Network)
}

fn measure(
    options: &Options,
    store: &Store,
    scenario: &Scenario,
    filters: &[&str],
    versions: &mut BTreeSet<String>,
) -> Result<Vec<Option<Rounds>>> {
    let _core = scenario.is_sequential().then(OneCore::pin).transpose()?;
    let builds = options.builds.iter().map(|build| (&build.program, Library::Leasehold));
    let contenders = builds.chain([(&options.builds[0].program, store.rival.1)]);
    // Separate servers, so that each build runs against the schema that it creates.
    let contenders: Vec<_> = contenders.map(|contender| (contender, (store.start)())).collect();
    versions.extend(contenders[0].1.version.clone());
    let measure_on = |network| {
        let mut teams = Vec::new();
        for ((program, library), server) in &contenders {
            let url = server.url.clone();
            let url = if network == DELAYED { relay::reroute(&url, Link::USUAL)? } else { url };
            let mut team = team::start(scenario.processes, program, *library, &url)?;
            scenario.warm_up(&mut team)?;
            teams.push(team);
        }
        team::interleave(options.rounds(scenario.rounds), &mut teams, |team| scenario.measure(team))
    };
    let networks = NETWORKS.into_iter();
    networks
        .map(|network| runs_on(filters, store, network).then(|| measure_on(network)).transpose())
        .collect()
}

fn header(first: &str, other: &str) -> String {
    format!(
        "| {first} | Test | leasehold | {other} | Ratio | leasehold, 1 ms | {other}, 1 ms | \
         Ratio, 1 ms |\n|---|---|{}",
        "--:|".repeat(6)
    )
}

/// Formats a row that compares this build with the contender at index `other`.
fn row(title: &str, scenario: &Scenario, networks: &[Option<Rounds>], other: usize) -> String {
    let values = |samples: &[Sample]| samples.iter().map(|one| one.value).collect::<Vec<_>>();
    let cell = |samples: &[Sample]| {
        let summary = scenario.unit.summary(&values(samples));
        let fairness: Option<Vec<_>> = samples.iter().map(|one| one.fairness).collect();
        match fairness {
            Some(fairness) => format!("{summary}; {:.2}", median(fairness)),
            None => summary,
        }
    };
    let cells = networks.iter().map(|rounds| {
        let Some(rounds) = rounds else { return "– | – | –".to_owned() };
        let ours = &rounds[0];
        let theirs = &rounds[other];
        let speedup = scenario.unit.speedup(&values(ours), &values(theirs));
        format!("{} | {} | **{}**", cell(ours), cell(theirs), rounded(speedup))
    });
    format!("| {title} | {} | {} |", scenario.title, cells.collect::<Vec<_>>().join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store;

    fn names(filters: &[&str]) -> Vec<(&'static str, &'static str)> {
        let rows = select(store::ALL, filters).unwrap();
        rows.iter().map(|(store, scenario)| (store.name, scenario.name)).collect()
    }

    #[test]
    fn a_named_scenario_runs_even_where_it_is_not_a_default_row() {
        assert_eq!(names(&["sqlite"]), [("sqlite", "latency"), ("sqlite", "contended")]);
        assert_eq!(names(&["sqlite", "memory", "handoff"]), [("sqlite", "handoff")]);
    }

    #[test]
    fn rejects_unknown_filters_and_empty_selections() {
        assert!(select(store::ALL, &["redis", "rediss"]).is_err());
        assert!(select(store::ALL, &["memory", "1ms"]).is_err());
    }
}
