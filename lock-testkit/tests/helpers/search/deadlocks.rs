//! Which runs count as deadlocks, and which only look like one.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use leasehold::recipes::{Election, LockSet};
use leasehold::testkit::search::{Incident, Search, Trouble::*};
use leasehold::{LockClient, Result};
use proptest::test_runner::TestRunner;
use tokio::time::{sleep, timeout};

use super::stops::{MILLI, at};
use super::{SECOND, seeded};

const SEARCH: Search<2> = Search::new();

const CYCLE: &str =
    r#"replica 0 holds "a" and waits for "b", replica 1 holds "b" and waits for "a""#;

/// What distinguishes the two replicas.
#[derive(Clone, Copy)]
struct Order {
    first: &'static str,
    second: &'static str,
    /// The time between the two acquisitions.
    gap: Duration,
}

/// Runs two replicas that lock `a` and `b` in opposite orders. Returns the alarm, if there is one.
///
/// Replica 1 is this much slower, so that its wait either fails too, or succeeds.
fn alarm<T>(
    search: Search<2>,
    incidents: &[Incident],
    lag: Duration,
    service: impl AsyncFn(LockClient, Order) -> T,
) -> Option<String> {
    let orders = [
        Order { first: "a", second: "b", gap: SECOND },
        Order { first: "b", second: "a", gap: SECOND + lag },
    ];
    let run = || search.simulate_each(incidents, async |n, locks| service(locks, orders[n]).await);
    catch_unwind(AssertUnwindSafe(run)).err().map(|panic| *panic.downcast().unwrap())
}

#[track_caller]
fn assert_deadlock<T>(service: impl AsyncFn(LockClient, Order) -> T) {
    for lag in [Duration::ZERO, 3 * MILLI, 5 * SECOND] {
        let alarm = alarm(SEARCH, &[], lag, &service).unwrap_or_else(|| panic!("none for {lag:?}"));
        assert!(alarm.contains("had a deadlock") && alarm.contains(CYCLE), "{alarm}");
    }
}

/// Searches a service, with as many cases as `PROPTEST_CASES` says.
#[track_caller]
fn assert_harmless<T>(service: impl AsyncFn(LockClient, Order) -> T) {
    for lag in [Duration::ZERO, 10 * SECOND] {
        assert_eq!(alarm(SEARCH, &[], lag, &service), None, "{lag:?}");
    }
    let cases = (SEARCH.incidents(&["a", "b"]), 0..3_u32);
    let result = TestRunner::new(seeded()).run(&cases, |(incidents, lag)| {
        proptest::prop_assert_eq!(alarm(SEARCH, &incidents, lag * SECOND, &service), None);
        Ok(())
    });
    result.unwrap();
}

async fn nested_runs(locks: LockClient, order: Order) -> Result<()> {
    let work = async |_| {
        sleep(order.gap).await;
        locks.lock(order.second).run(|_| sleep(SECOND)).await?;
        sleep(SECOND).await;
        Ok(())
    };
    locks.lock(order.first).run(work).await?
}

#[test]
fn alarm_says_where_to_look_in_the_timeline() {
    let alarm = alarm(SEARCH, &[], 5 * SECOND, nested_runs).unwrap();
    assert!(alarm.contains("a wait failed at 61.000 s"), "{alarm}");
}

async fn two_guards(locks: LockClient, order: Order) -> Result<()> {
    let _first = locks.lock(order.first).acquire().await?;
    sleep(order.gap).await;
    let _second = locks.lock(order.second).acquire().await?;
    sleep(SECOND).await;
    Ok(())
}

#[test]
fn opposite_orders_are_a_deadlock() {
    assert_deadlock(nested_runs);
    assert_deadlock(two_guards);
    assert_deadlock(async |locks, order| tokio::spawn(nested_runs(locks, order)).await);
    assert_deadlock(async |locks, order| tokio::spawn(two_guards(locks, order)).await);
}

#[test]
fn lock_set_can_deadlock_with_a_holder_that_ignores_its_order() {
    assert_deadlock(async |locks, order| {
        if order.first == "b" {
            return two_guards(locks, order).await;
        }
        sleep(MILLI).await;
        LockSet::new(&locks, ["a", "b"]).run(|_| sleep(SECOND)).await
    });
}

#[test]
fn holder_that_waits_for_its_own_key_is_a_deadlock() {
    let service = async |locks, order: Order| {
        nested_runs(locks, Order { second: order.first, ..order }).await
    };
    let alarm = alarm(SEARCH, &[], SECOND, service).unwrap();
    assert!(alarm.contains(r#"replica 0 holds "a" and waits for "a""#), "{alarm}");
}

#[test]
fn check_can_be_turned_off() {
    assert_eq!(alarm(SEARCH.allow_deadlocks(), &[], SECOND, nested_runs), None);
}

#[test]
fn cycle_counts_only_while_no_incident_is_in_effect() {
    let outage = |ms| alarm(SEARCH, &[at(30_000, Outage { replica: 1, ms })], SECOND, two_guards);
    assert!(outage(10_000).is_some());
    assert_eq!(outage(12_000), None);
}

#[test]
fn run_that_reaches_its_limit_only_names_the_cycle() {
    let search = SEARCH.client(|client| client.wait_at_most(200 * SECOND)).limit(100 * SECOND);
    let alarm = alarm(search, &[], SECOND, nested_runs).unwrap();
    assert!(alarm.starts_with("the service has not returned") && alarm.ends_with(CYCLE), "{alarm}");
}

#[test]
fn permits_deadlock_only_if_the_cycle_has_them_all() {
    let with_limit = |limit| {
        alarm(SEARCH, &[], SECOND, async |locks, order| {
            let permit = || locks.semaphore("a", limit);
            if order.first == "a" {
                let _permit = permit().acquire().await?;
                sleep(order.gap).await;
                return locks.lock("b").run(async |_| ()).await;
            }

            // A third permit is held by a task that is merely slow.
            let slow = tokio::spawn(permit().run(|_| sleep(100 * SECOND)));
            if limit == 1 {
                slow.abort();
            }
            let work = async |_| {
                sleep(order.gap).await;
                permit().run(async |_| ()).await
            };
            locks.lock("b").run(work).await?
        })
    };
    assert!(with_limit(1).is_some_and(|alarm| alarm.contains(CYCLE)));
    assert_eq!(with_limit(2), None);
}

#[test]
fn leading_one_election_and_standing_by_for_another_is_harmless() {
    assert_harmless(async |locks, order| {
        let lead = async |name| {
            let candidate = Election::new(&locks, name).candidate("me")?;
            candidate.run(async |term| term.over().await).await
        };
        let later = async {
            sleep(order.gap).await;
            lead(order.second).await
        };
        timeout(90 * SECOND, async { tokio::join!(lead(order.first), later) }).await
    });
}

/// Holds the first key for this long, in a guard.
async fn hold(locks: LockClient, order: Order, time: Duration) -> Result<()> {
    let _guard = locks.lock(order.first).acquire().await?;
    sleep(time).await;
    Ok(())
}

async fn visit(locks: LockClient, order: Order) -> Result<()> {
    sleep(order.gap).await;
    locks.lock(order.second).run(|_| sleep(SECOND)).await
}

#[test]
fn unrelated_tasks_are_harmless_even_if_one_failure_stops_them_all() {
    assert_harmless(async |locks, order| {
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(hold(locks.clone(), order, 90 * SECOND));
        tasks.spawn(visit(locks, order));
        tasks.join_next().await;
        tasks.shutdown().await;
    });
}

#[test]
fn sibling_of_a_run_is_harmless_even_if_its_failure_stops_the_run() {
    assert_harmless(async |locks, order| {
        let run = locks.lock(order.first).run(|_| sleep(90 * SECOND));
        tokio::try_join!(run, visit(locks.clone(), order))
    });
}

#[test]
fn release_that_coincides_with_the_failure_is_harmless() {
    assert_harmless(async |locks, order| {
        let hold = hold(locks.clone(), order, order.gap + LockClient::DEFAULT_WAIT);
        tokio::join!(biased; visit(locks, order), hold)
    });
}

#[test]
fn nested_wait_for_a_slow_holder_is_harmless() {
    assert_harmless(async |locks, order| match order.first {
        "a" => drop(nested_runs(locks, order).await),
        _ => drop(tokio::join!(hold(locks.clone(), order, 65 * SECOND), visit(locks, order))),
    });
}

#[test]
fn shutdown_that_releases_two_unrelated_keys_is_harmless() {
    assert_harmless(async |locks, order| {
        if order.first == "a" {
            return drop(nested_runs(locks, order).await);
        }
        let run = async {
            sleep(order.gap).await;
            locks.lock("a").run(|_| sleep(90 * SECOND)).await
        };
        let both = async { tokio::join!(hold(locks.clone(), order, 90 * SECOND), run) };
        drop(timeout(80 * SECOND, both).await);
    });
}

#[test]
fn crash_or_pause_that_ends_two_unrelated_holds_at_once_is_harmless() {
    let service = async |locks: LockClient, order: Order| {
        if order.first == "a" {
            return drop(nested_runs(locks, order).await);
        }
        let later = async {
            sleep(order.gap).await;
            hold(locks.clone(), Order { first: "a", ..order }, 10 * SECOND).await
        };
        drop(tokio::join!(hold(locks.clone(), order, 72 * SECOND), later));
    };
    for trouble in [Crash { replica: 1, ms: 1 }, Pause { replica: 1, ms: 5_000 }] {
        assert_eq!(alarm(SEARCH, &[at(70_000, trouble)], SECOND, service), None, "{trouble:?}");
    }
}

#[test]
fn lock_sets_are_harmless() {
    assert_harmless(async |locks, order| {
        LockSet::new(&locks, [order.first, order.second]).run(|_| sleep(70 * SECOND)).await
    });
}

#[test]
fn backing_off_is_harmless() {
    assert_harmless(async |locks, order| {
        let attempt = async || {
            let _first = locks.lock(order.first).acquire().await?;
            sleep(order.gap).await;
            locks.lock(order.second).wait_at_most(5 * SECOND).run(|_| sleep(SECOND)).await
        };
        for _ in 0..10 {
            if attempt().await.is_ok() {
                break;
            }
        }
    });
}
