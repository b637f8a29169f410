//! The module `search`: what it generates, that a run repeats, and its messages.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::time::Duration;

use leasehold::LockClient;
use leasehold::memory::Verb;
use leasehold::recipes::{Job, Schedule};
use leasehold::testkit::search::{Incident, Search, Trouble, incidents, simulate};
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{RngSeed, TestRunner};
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
    let all = (0..300).flat_map(|_| strategy.new_tree(&mut runner).unwrap().current());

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
    let mistakes: [(fn(), &str); 4] = [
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
