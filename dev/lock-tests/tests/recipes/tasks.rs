//! Work that returns while a task from `Lease::spawn` is still running.

use std::time::Duration;

use lock_core::{CancellationToken, Error, ErrorKind, Lease, LockClient, Result};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_recipes::{Election, Job, LockSet, Occurrence, Once, Run, Schedule};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const TASK: Duration = Duration::from_secs(100);
const HOUR: Duration = Duration::from_hours(1);

/// Starts a task that needs the lock to the end, and fails.
async fn fail_early(lease: Lease) -> Result<()> {
    lease.spawn(sleep(TASK));
    Err(Error::new(ErrorKind::Foreign, "an early error"))
}

/// Starts a task that gives up if the lock is lost, and succeeds.
async fn succeed_early(lease: Lease) -> Result<()> {
    lease.clone().spawn(async move { timeout(TASK, lease.lost()).await });
    Ok(())
}

async fn assert_waits<T>(call: impl Future<Output = Result<T>>) {
    let began = Instant::now();
    assert_eq!(call.await.err().map(|error| error.kind()), Some(ErrorKind::Foreign));
    assert_eq!(began.elapsed(), TASK);
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn every_recipe_waits_for_the_task_of_work_that_has_failed() {
    let locks = LockClient::new(MemoryProvider::new());
    let job = Job::builder(&locks, "job").build().unwrap();
    let once = Once::new(&locks, "once", HOUR).unwrap();
    let candidate = Election::new(&locks, "leader").candidate("host").unwrap();
    let set = LockSet::new(&locks, ["a", "b"]);

    assert_waits(job.run(Occurrence::named("1"), fail_early)).await;
    assert_waits(job.run_now(fail_early)).await;
    assert_waits(once.run("1", fail_early)).await;
    assert_waits(candidate.lead(async |term| fail_early(Lease::clone(&term)).await)).await;
    assert_waits(async { set.run(|set| fail_early(set.leases()[1].clone())).await? }).await;
}

/// Covers J1, G5.
#[tokio::test(start_paused = true)]
async fn success_is_not_recorded_if_the_lock_is_lost_before_its_task_ends() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    let job = Job::builder(&locks, "job").build().unwrap();
    let once = Once::new(&locks, "once", HOUR).unwrap();

    faults.always(Verb::Renew, Fault::unavailable());
    assert!(job.run(Occurrence::named("1"), succeed_early).await.unwrap_err().is_lost());
    assert!(once.run("1", succeed_early).await.unwrap_err().is_lost());

    faults.clear();
    sleep(TASK).await;
    assert_eq!(job.run(Occurrence::named("1"), succeed_early).await.unwrap(), Run::Done(()));
    assert_eq!(once.run("1", succeed_early).await.unwrap(), Run::Done(()));
}

/// Covers J5, G5.
#[tokio::test(start_paused = true)]
async fn served_run_succeeds_only_if_its_task_ends_in_time() {
    for (at_most, grace, succeeded) in [(HOUR, HOUR, 1), (TASK / 2, HOUR, 0), (HOUR, SECOND, 0)] {
        let locks = LockClient::new(MemoryProvider::new());
        let shutdown = CancellationToken::new();
        let job = Job::builder(&locks, "job").at_most(at_most);
        let job = job.cancelled_by(shutdown.clone(), grace).build().unwrap();

        let serving = job.serve(Schedule::every(HOUR), |run| {
            shutdown.cancel();
            succeed_early(run.lease().clone())
        });
        serving.await.unwrap();
        assert_eq!(job.status().await.unwrap().unwrap().succeeded, succeeded);
    }
}

/// The work's task is no longer polled, as if its thread were blocked, while renewals go on.
///
/// Covers J3.
#[tokio::test(start_paused = true)]
async fn at_most_frees_a_job_whose_call_is_not_polled() {
    let locks = LockClient::new(MemoryProvider::new());
    let ttl = 12 * SECOND;
    let job = Job::builder(&locks, "job").ttl(ttl).at_least(10 * SECOND).at_most(TASK);
    let job = job.build().unwrap();
    let began = Instant::now();
    let mut stuck = Box::pin(job.run_now(|_| std::future::pending::<Result<()>>()));
    timeout(SECOND, &mut stuck).await.unwrap_err();

    let next = job.run(Occurrence::named("1"), async |_| Ok::<_, Error>(began.elapsed()));
    let started = timeout(HOUR, next).await.unwrap().unwrap().output().unwrap();
    assert!(TASK < started && started <= TASK + ttl + SECOND, "{started:?}");
    assert!(stuck.await.unwrap_err().is_lost());
}
