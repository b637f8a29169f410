//! What the key of an incident stands for, and the check for mistyped keys.

use std::io;

use leasehold::LockClient;
use leasehold::recipes::{Job, LockSet, Occurrence, Once};
use leasehold::testkit::search::{Incident, Search, Trouble::*, incidents, simulate_each};
use proptest::prelude::*;
use proptest::test_runner::{TestError, TestRunner};
use tokio::time::sleep;

use super::{SECOND, seeded};

/// Returns the keys that are held before and after an expiry of `name`, while `service` runs.
fn held_around_expiry(name: &'static str, service: impl AsyncFn(&LockClient)) -> [Vec<String>; 2] {
    let incidents = [Incident { at_ms: 2_000, trouble: Expiry { key: name } }];
    Search::new().simulate(&incidents, async |[locks]: [LockClient; 1]| {
        let held_after = async |time| {
            sleep(time).await;
            let held = locks.list("").next_page().await.unwrap().unwrap();
            Vec::from_iter(held.iter().map(|(key, _)| key.to_string()))
        };
        let ((), before, after) = tokio::join!(
            biased;
            service(&locks),
            held_after(SECOND * 3 / 2),
            held_after(SECOND * 2 + SECOND / 500)
        );
        [before, after]
    })
}

#[test]
fn name_of_a_once_stands_for_its_locks_in_every_scope_but_not_its_markers() {
    let [before, after] = held_around_expiry("payment", async |locks| {
        let once = Once::new(locks, "payment", 60 * SECOND).unwrap();
        let responses = once.clone().with_responses().await.unwrap();
        let work = async |time| {
            sleep(time).await;
            io::Result::Ok(Vec::new())
        };
        let _results = tokio::join!(
            once.run("a", |_| work(5 * SECOND)),
            once.run("run/b", |_| work(SECOND)),
            responses.request("c").scope(7).run(move |_| work(5 * SECOND)),
            responses.request("d").scope("run").run(move |_| work(SECOND)),
            locks.lock("payment/other").run(|_| work(5 * SECOND)),
            locks.lock("payments").run(|_| work(5 * SECOND)),
        );
    });

    let kept = ["payment/done/run/b", "payment/for/run/done/d", "payment/other", "payments"];
    assert_eq!(after, kept);
    let expired = Vec::from_iter(before.iter().filter(|key| !after.contains(key)));
    assert_eq!(expired, ["payment/for/7/run/c", "payment/run/a"]);
}

#[test]
fn name_of_a_job_stands_for_its_lock_but_not_its_markers() {
    let [before, after] = held_around_expiry("report", async |locks| {
        let job = Job::builder(locks, "report").build().unwrap();
        for (occurrence, time) in [("1", SECOND), ("2", 5 * SECOND)] {
            let work = async |_| {
                sleep(time).await;
                io::Result::Ok(())
            };
            let _result = job.run(Occurrence::named(occurrence), work).await;
        }
    });

    assert_eq!(before, ["report", "report/done/1"]);
    assert_eq!(after, ["report/done/1"]);
}

#[test]
fn key_of_a_semaphore_stands_for_the_gate_of_its_lock_sets() {
    let [before, after] = held_around_expiry("pool", async |locks| {
        let all = || LockSet::permits(locks, "pool", 2, 2).run(|_| sleep(5 * SECOND));
        let _results = tokio::join!(all(), all());
    });

    assert_eq!(before, ["pool", "pool/gate"]);
    assert!(!after.contains(&"pool/gate".into()), "{after:?}");
}

/// Searches a service that locks `seat/0` or `seat/1`, depending on another input of the test.
fn search_seats(keys: &'static [&'static str]) -> Result<(), TestError<(u8, Vec<Incident>)>> {
    let mut runner = TestRunner::new(ProptestConfig { cases: 64, ..seeded() });
    runner.run(&(0..2_u8, incidents(keys)), |(seat, incidents)| {
        simulate_each(&incidents, async |_, locks| {
            locks.lock(format!("seat/{seat}")).run(|_| sleep(SECOND)).await.ok()
        });
        Ok(())
    })
}

#[test]
fn key_that_no_run_locks_aborts_the_search() {
    let result = search_seats(&["seat/0", "seats/1"]);
    let Err(TestError::Abort(reason)) = result else { panic!("{result:?}") };
    assert!(reason.message().starts_with(r#"none of 63 runs locked ["seats/1"]; "#), "{reason}");
    assert!(reason.message().ends_with(r#"such as ["seat/0", "seat/1"]"#), "{reason}");
}

#[test]
fn key_that_only_some_runs_lock_is_no_alarm() {
    assert_eq!(search_seats(&["seat/0", "seat/1"]), Ok(()));
}

#[test]
fn key_that_faults_have_kept_every_run_from_is_no_alarm() {
    let outage = Incident { at_ms: 0, trouble: Outage { replica: 0, ms: 60_000 } };
    let mut runner = TestRunner::new(ProptestConfig { cases: 4, ..seeded() });
    let result = runner.run(&incidents(&["k"]), |_| {
        let incidents = [outage, Incident { at_ms: 0, trouble: Expiry { key: "k" } }];
        let [is_locked] = Search::new().simulate_each(&incidents, async |_, locks| {
            sleep(SECOND).await;
            locks.lock("k").try_acquire().await.is_ok()
        });
        prop_assert!(!is_locked);
        Ok(())
    });
    assert_eq!(result, Ok(()));
}
