//! The module `search`: what it generates, that a run repeats, and its messages.

mod deadlocks;
mod keys;
mod spawned;
mod stops;
mod timeline;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::time::Duration;

use leasehold::recipes::{Job, Schedule};
use leasehold::testkit::search::{
    Incident, Search, Trouble, Verb, incidents, simulate, simulate_each,
};
use leasehold::{Capability, LockClient};
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{RngSeed, TestError, TestRunner};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn seeded() -> ProptestConfig {
    ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() }
}

#[test]
fn incidents_reach_every_replica_and_write_within_the_settings() {
    let search = Search::<5>::new().period(60 * SECOND).longest_delay(SECOND);
    let strategy = search.incidents(&["k"]);
    let mut runner = TestRunner::new(seeded());
    let all = (0..1_000).flat_map(|_| strategy.new_tree(&mut runner).unwrap().current());

    let mut replicas = BTreeSet::new();
    let mut verbs = BTreeSet::new();
    let mut latest = 0;
    for Incident { at_ms, trouble } in all {
        latest = latest.max(at_ms);
        if let Trouble::LateRequest { replica, verb, ms } = trouble {
            assert!(ms <= 1_000, "{trouble:?}");
            replicas.insert(replica);
            verbs.insert(verb.name());
        }
    }

    assert!((50_000..=60_000).contains(&latest), "{latest}");
    assert_eq!(Vec::from_iter(replicas), [0, 1, 2, 3, 4]);
    let writes = ["hand_over", "release", "renew", "try_acquire", "write_value"];
    assert_eq!(Vec::from_iter(verbs), writes);
}

#[test]
fn default_outages_are_often_short_and_often_outlast_the_ttl() {
    let strategy = incidents(&["k"]);
    let mut runner = TestRunner::new(seeded());
    let all = (0..1_000).flat_map(|_| strategy.new_tree(&mut runner).unwrap().current());
    let outages = Vec::from_iter(all.filter_map(|incident| match incident.trouble {
        Trouble::Outage { ms, .. } => Some(Duration::from_millis(ms)),
        _ => None,
    }));

    let short = outages.iter().filter(|&&time| time < 5 * SECOND).count();
    let long = outages.iter().filter(|&&time| time > LockClient::DEFAULT_TTL).count();
    assert!(short > outages.len() / 6, "{short} of {}", outages.len());
    assert!(long > outages.len() / 3, "{long} of {}", outages.len());
}

#[test]
fn most_cases_concentrate_on_a_few_of_many_keys() {
    let strategy = incidents(&["a", "b", "c", "d", "e", "f", "g"]);
    let mut runner = TestRunner::new(seeded());
    let key = |incident: &Incident| match incident.trouble {
        Trouble::Expiry { key }
        | Trouble::HolderCrash { key, .. }
        | Trouble::HolderPause { key, .. } => Some(key),
        _ => None,
    };
    let lists =
        Vec::from_iter((0..1_000).map(|_| strategy.new_tree(&mut runner).unwrap().current()));
    let count =
        |is_wanted: &dyn Fn(&[Incident]) -> bool| lists.iter().filter(|it| is_wanted(it)).count();

    for name in ["a", "d", "g"] {
        let hits = |list: &[Incident]| list.iter().filter(|one| key(one) == Some(name)).count();
        let aimed = count(&|list| hits(list) >= 3);
        assert!(aimed >= 60, "only {aimed} cases aim three incidents at {name}");
    }
    assert!(count(&|list| BTreeSet::from_iter(list.iter().filter_map(key)).len() > 3) > 0);
    assert!(count(&|list| list.is_empty()) >= 20);
    assert_eq!(count(&|list| list.len() > 8), 0);
}

#[test]
fn default_search_finds_that_a_job_of_two_milliseconds_can_run_twice() {
    let result = TestRunner::new(seeded()).run(&incidents(&["report"]), |incidents| {
        let runs = RefCell::new(0);
        simulate_each(&incidents, async |_, locks| {
            let job = Job::builder(&locks, "report").build().unwrap();
            let work = async |_run| {
                sleep(Duration::from_millis(2)).await;
                *runs.borrow_mut() += 1;
                std::io::Result::Ok(())
            };
            let _ = timeout(100 * SECOND, job.serve(Schedule::every(3_600 * SECOND), work)).await;
        });
        prop_assert!(runs.take() <= 1);
        Ok(())
    });

    let Err(TestError::Fail(_, incidents)) = result else { panic!("{result:?}") };
    assert_eq!(incidents.len(), 1, "{incidents:?}");
}

/// The replicas that wait for the first one outlast any outage of less than a TTL.
#[test]
fn default_search_finds_code_that_goes_ahead_without_its_lock() {
    for seed in 1..=5 {
        let rng_seed = RngSeed::Fixed(seed);
        let mut runner =
            TestRunner::new(ProptestConfig { rng_seed, max_shrink_iters: 0, ..seeded() });
        let result = runner.run(&incidents(&["tenant"]), |incidents| {
            let unlocked = RefCell::new(Vec::new());
            simulate_each(&incidents, async |_, locks| {
                let deployed = locks.lock("tenant").run(|_| sleep(2 * SECOND)).await;
                if deployed.is_err_and(|error| error.is_unavailable()) {
                    unlocked.borrow_mut().push(Instant::now());
                }
            });
            prop_assert!(unlocked.take().is_sorted_by(|&first, &next| next > first + 2 * SECOND));
            Ok(())
        });
        assert!(result.is_err(), "seed {seed} has missed it");
    }
}

/// Returns the shrunk list that a search reports, if these lists fail.
fn shrunk(fails: impl Fn(&[Incident]) -> bool) -> Vec<Incident> {
    let result = TestRunner::new(seeded()).run(&incidents(&["k"]), |incidents| {
        prop_assert!(!fails(&incidents));
        Ok(())
    });
    let Err(TestError::Fail(_, incidents)) = result else { panic!("{result:?}") };
    incidents
}

#[test]
fn long_failure_gives_way_to_a_short_one_if_there_is_one() {
    let is_long = |incidents: &[Incident]| incidents.len() >= 5;
    assert!(is_long(&shrunk(is_long)), "the list should still fail when proptest gives up");

    // The first failure has no incident this late, and shrinking only makes them earlier.
    let is_late = |incident: &Incident| incident.at_ms > 19_500;
    let shrunk = shrunk(|incidents| is_long(incidents) || incidents.iter().any(is_late));
    assert_eq!(shrunk.len(), 1, "{shrunk:?}");
}

#[test]
fn clients_pass_the_production_check_and_have_the_options_of_the_search() {
    const SEARCH: Search<2> = Search::new().client(|client| client.ttl(Duration::from_secs(7)));
    let ttls = SEARCH.simulate_each(&[], async |replica, locks| {
        locks.require([Capability::CrossProcess]).unwrap();
        let guard = locks.lock("k").acquire().await.unwrap();
        (replica, guard.ttl())
    });
    assert_eq!(ttls, [(0, 7 * SECOND), (1, 7 * SECOND)]);
}

/// With the real date, the first occurrence could come at any time.
///
/// Covers D1.
#[test]
fn served_job_runs_at_the_same_times_and_meets_its_incident() {
    let starts = |incidents: &[Incident]| {
        let starts = RefCell::new(Vec::new());
        Search::new().simulate(incidents, async |[locks]: [LockClient; 1]| {
            let began = Instant::now();
            let job = Job::builder(&locks, "report").build().unwrap();
            let work = async |_run| {
                starts.borrow_mut().push(began.elapsed().as_secs());
                std::io::Result::Ok(())
            };
            let schedule = Schedule::every(20 * SECOND);
            let _ = timeout(30 * SECOND, job.serve(schedule, work)).await;
        });
        starts.take()
    };

    assert_eq!(starts(&[]), [5, 25]);
    let trouble = Trouble::LateRequest { replica: 0, verb: Verb::WriteValue, ms: 1_500 };
    assert_eq!(starts(&[Incident { at_ms: 2_000, trouble }]), [6, 25]);
}

#[test]
fn mistakes_say_what_to_change() {
    let mistakes: [(fn(), &str); 6] = [
        (
            || {
                <Search>::new()
                    .client(|client| client.ttl(Duration::ZERO))
                    .simulate(&[], async |_| ());
            },
            "the options of `Search::client` are invalid: ",
        ),
        (
            || {
                let trouble = Trouble::Crash { replica: 4, ms: 1 };
                simulate_each(&[Incident { at_ms: 0, trouble }], async |_, _| ());
            },
            "use a `Search<5>`",
        ),
        (|| drop(incidents(&[])), "name at least one key"),
        (
            || {
                let trouble = Trouble::Outage { replica: 3, ms: 1 };
                simulate(&[Incident { at_ms: 60_000, trouble }], async |_| ());
            },
            "from 0 to 2; correct the incident, or use a `Search<4>`",
        ),
        (|| simulate(&[], async |_| simulate(&[], async |_| ())), "plain `#[test]`"),
        (
            || <Search>::new().limit(SECOND).simulate(&[], async |_| sleep(2 * SECOND).await),
            "raise `Search::limit`",
        ),
    ];

    for (mistake, advice) in mistakes {
        let panic = catch_unwind(mistake).unwrap_err();
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap();
        assert!(message.contains(advice), "{message}");
    }
}
