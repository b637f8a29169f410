//! Crashes and pauses reach work in tasks that the service has spawned.

use std::sync::OnceLock;

use leasehold::recipes::{Election, Job, LockSet, Occurrence, Once, Schedule};
use leasehold::testkit::search::{Incident, Search, Trouble::*, incidents, simulate_each};
use leasehold::{LockClient, Result};
use proptest::test_runner::{Config, TestRunner};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::stops::{Log, MILLI, at, log_of};
use super::timeline::{child, stderr_of};
use super::{SECOND, seeded};

/// The ways to run work under the key `k`.
#[derive(Clone, Copy, Debug)]
enum Call {
    Run,
    Guard,
    LeaseSpawn,
    Set,
    Once,
    Responses,
    Job,
    ServedJob,
    Term,
}

const CALLS: [Call; 9] = [
    Call::Run,
    Call::Guard,
    Call::LeaseSpawn,
    Call::Set,
    Call::Once,
    Call::Responses,
    Call::Job,
    Call::ServedJob,
    Call::Term,
];

/// The work starts at this millisecond, which is when a served job is due.
const BEGIN: u128 = 5_000;

/// Logs its own drop, which is also how it ends.
struct Dropped(Log);

impl Drop for Dropped {
    fn drop(&mut self) {
        self.0.add("dropped");
    }
}

async fn work(log: Log) -> Result<()> {
    let dropped = Dropped(log);
    for step in ["read", "write"] {
        sleep(10 * MILLI).await;
        dropped.0.add(step);
    }
    Ok(())
}

async fn call(call: Call, locks: LockClient, log: Log) {
    let hour = 3_600 * SECOND;
    let once = Once::new(&locks, "k", hour).unwrap();
    let job = Job::builder(&locks, "k").build().unwrap();
    let work = move || work(log.clone());

    sleep(if matches!(call, Call::ServedJob) { SECOND } else { 5 * SECOND }).await;
    match call {
        Call::Run => drop(locks.lock("k").run(|_| work()).await),
        Call::Guard => drop(locks.lock("k").acquire().await.unwrap().run(|_| work()).await),
        Call::LeaseSpawn => {
            let guard = locks.lock("k").acquire().await.unwrap();
            drop(guard.spawn(work()).await);
        }
        Call::Set => drop(LockSet::new(&locks, ["k", "l"]).run(|_| work()).await),
        Call::Once => drop(once.run("1", |_| work()).await),
        Call::Responses => {
            let request = once.with_responses().await.unwrap().request("1").unscoped();
            drop(request.run(async move |_| work().await.map(|()| Vec::new())).await);
        }
        Call::Job => drop(job.run(Occurrence::named("1"), |_| work()).await),
        Call::ServedJob => drop(job.serve(Schedule::every(hour), |_| work()).await),
        Call::Term => {
            let candidate = Election::new(&locks, "k").candidate("me").unwrap();
            drop(candidate.run(|_| work()).await);
        }
    }
}

/// Makes the call in a task that outlives the replica's first process. Returns the log of that task.
fn log_of_spawned(how: Call, incidents: &[Incident]) -> Vec<(&'static str, u128)> {
    let has_started = OnceLock::new();
    let mut log = log_of(incidents, async |locks, log| {
        if has_started.set(()).is_ok() {
            let log = log.clone();
            tokio::spawn(async move {
                call(how, locks, log.clone()).await;
                log.add("returned");
            });
        }
        sleep(200 * SECOND).await;
    });
    log.retain(|(event, _)| *event != "start");
    Vec::from_iter(log.into_iter().map(|(event, ms)| (event, ms - BEGIN)))
}

#[test]
fn undisturbed_work_finishes() {
    for call in CALLS {
        let log = log_of_spawned(call, &[]);
        assert_eq!(log[..3], [("read", 10), ("write", 20), ("dropped", 20)], "{call:?}");
        assert_eq!(log.contains(&("returned", 20)), !matches!(call, Call::ServedJob), "{call:?}");
    }
}

#[test]
fn crash_drops_the_work_at_once_and_the_call_never_returns() {
    for call in CALLS {
        let log = log_of_spawned(call, &[at(5_015, Crash { replica: 0, ms: 1 })]);
        assert_eq!(log, [("read", 10), ("dropped", 15)], "{call:?}");
    }
}

#[test]
fn pause_holds_the_work_up() {
    for call in CALLS {
        let log = log_of_spawned(call, &[at(5_015, Pause { replica: 0, ms: 40_000 })]);
        assert_eq!(log[..2], [("read", 10), ("write", 40_015)], "{call:?}");
    }
}

#[test]
fn steps_of_the_work_count_for_its_holder() {
    for call in CALLS {
        let log = log_of_spawned(call, &[at(4_000, HolderCrash { key: "k", steps: 1, ms: 1 })]);
        assert_eq!(log, [("read", 10), ("dropped", 20)], "{call:?}");
    }
}

#[test]
fn call_does_not_return_after_a_crash_at_its_release() {
    for call in [Call::Run, Call::Guard, Call::Set, Call::Once, Call::Job, Call::Term] {
        let log = log_of_spawned(call, &[at(4_000, HolderCrash { key: "k", steps: 9, ms: 1 })]);
        assert_eq!(log, [("read", 10), ("write", 20), ("dropped", 20)], "{call:?}");
    }
}

#[test]
fn call_that_begins_after_a_crash_never_returns() {
    for call in CALLS.into_iter().filter(|call| !matches!(call, Call::Responses)) {
        let log = log_of_spawned(call, &[at(500, Crash { replica: 0, ms: 1 })]);
        assert_eq!(log, [], "{call:?}");
    }
}

/// Runs a short search of a service with the key `k`.
fn search<T>(service: impl AsyncFn(LockClient) -> T) {
    let mut runner = TestRunner::new(Config { cases: 100, ..seeded() });
    let result = runner.run(&incidents(&["k"]), |incidents| {
        simulate_each(&incidents, async |_, locks| service(locks).await);
        Ok(())
    });
    result.unwrap();
}

async fn hold(locks: LockClient, seconds: u32) -> Result<()> {
    let guard = locks.lock("k").acquire().await?;
    sleep(seconds * SECOND).await;
    guard.release().await
}

#[test]
#[ignore = "another test runs it in a child process"]
fn searches_of_spawned_guards() {
    // The second guard's lease runs out before its release.
    search(async |locks| tokio::spawn(hold(locks, 5)).await);
    search(async |locks| tokio::spawn(hold(locks, 100)).await);
}

#[test]
fn guard_that_outlives_a_crash_gets_one_notice_per_search_although_the_test_passes() {
    let printed = stderr_of(&mut child("spawned::searches_of_spawned_guards"));
    assert_eq!(printed.lines().count(), 2, "{printed}");
    for line in printed.lines() {
        assert!(line.starts_with(r#"note: a guard of "k" outlived its replica's crash"#), "{line}");
        assert!(line.ends_with("pass it to `run` or `LockGuard::run`"), "{line}");
    }
}

#[test]
#[ignore = "another test runs it in a child process"]
fn runs_whose_code_is_stopped() {
    let crash = [at(5_015, Crash { replica: 0, ms: 1 })];
    for call in CALLS {
        log_of_spawned(call, &crash);
    }

    // A guard in the replica's own future, or in a task that it aborts, ends with the crash.
    search(async |locks| hold(locks, 5).await);
    search(async |locks| JoinSet::from_iter([hold(locks, 5)]).join_all().await);

    // A set has its first key while it waits for the second.
    search(async |locks| {
        let set = LockSet::new(&locks, ["k", "l"]).run(|_| sleep(SECOND));
        tokio::join!(tokio::spawn(set), locks.lock("l").run(|_| sleep(5 * SECOND)))
    });

    // The job keeps the guard of its pause marker in a task of its own.
    log_of(&crash, async |locks, log| {
        let job = Job::builder(&locks, "k").at_least(60 * SECOND).build().unwrap();
        sleep(5 * SECOND).await;
        let _run = job.run(Occurrence::named("1"), |_| work(log.clone())).await;
        sleep(200 * SECOND).await;
    });

    // `simulate` does not claim to stop any code.
    Search::<1>::new().simulate(&crash, async |[locks]| tokio::spawn(hold(locks, 10)).await).ok();
}

#[test]
fn code_that_a_crash_stops_gets_no_notice() {
    assert_eq!(stderr_of(&mut child("spawned::runs_whose_code_is_stopped")), "");
}
