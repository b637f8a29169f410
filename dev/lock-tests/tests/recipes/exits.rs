//! What protects the end of a run, whichever way the run ends.

use std::assert_matches;
use std::time::Duration;

use lock_core::{CancellationToken, LockClient, Result};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_recipes::{Job, LockSet, Occurrence, Run, Schedule, Skipped};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

/// Two replicas of a job. The requests of the first can be disturbed, and it can be shut down.
struct Replicas {
    faults: Faults,
    shutdown: CancellationToken,
    locks: LockClient,
    first: Job,
    second: Job,
}

impl Replicas {
    fn new(at_least: Duration) -> Self {
        let store = MemoryProvider::new();
        let faults = Faults::new();
        let shutdown = CancellationToken::new();
        let locks = LockClient::new(faults.around(store.clone()));
        let job = |locks| Job::builder(locks, "job").ttl(12 * SECOND).at_least(at_least);
        let first = job(&locks).cancelled_by(shutdown.clone(), SECOND).build().unwrap();
        let second = job(&LockClient::new(store.clone())).build().unwrap();
        Self { faults, shutdown, locks, first, second }
    }

    /// Asserts that the second replica cannot start the job until an hour has passed.
    async fn assert_hour_passes(&self, began: Instant) {
        while self.second.run_now(|_| work(SECOND)).await.unwrap() != Run::Done(()) {
            sleep(5 * SECOND).await;
        }
        let waited = began.elapsed();
        assert!(HOUR <= waited && waited < HOUR + HOUR / 20, "{waited:?}");
    }
}

async fn work(time: Duration) -> Result<()> {
    sleep(time).await;
    Ok(())
}

/// Covers J3.
#[tokio::test(start_paused = true)]
async fn lost_marker_does_not_cancel_at_least() {
    let replicas = Replicas::new(HOUR);
    let began = Instant::now();
    let lose_marker = async |_| {
        let marker = replicas.locks.inspect("job/pause").await?;
        replicas
            .locks
            .revoke("job/pause", marker.holder().unwrap().fencing().unwrap())
            .await
            .map(drop)
    };
    assert_eq!(replicas.first.run_now(lose_marker).await.unwrap(), Run::Done(()));
    replicas.assert_hour_passes(began).await;
}

/// Covers J3.
#[tokio::test(start_paused = true)]
async fn late_renewal_does_not_cancel_at_least() {
    let replicas = Replicas::new(HOUR);
    let began = Instant::now();
    replicas.faults.next(Verb::Renew, 2, Fault::Late(7 * SECOND));
    assert_eq!(replicas.first.run_now(|_| work(8 * SECOND)).await.unwrap(), Run::Done(()));
    replicas.assert_hour_passes(began).await;
}

/// Covers J3.
#[tokio::test(start_paused = true)]
async fn at_least_holds_after_a_shutdown() {
    let replicas = Replicas::new(HOUR);
    let began = Instant::now();
    let stop = |_| {
        replicas.shutdown.cancel();
        work(HOUR)
    };
    assert!(replicas.first.run(Occurrence::named("1"), stop).await.unwrap_err().is_cancelled());
    assert_eq!(began.elapsed(), SECOND);
    replicas.locks.drain().await;
    replicas.assert_hour_passes(began).await;
}

/// Covers J3.
#[tokio::test(start_paused = true)]
async fn at_least_holds_after_a_run_is_dropped() {
    let replicas = Replicas::new(HOUR);
    let began = Instant::now();
    tokio::time::timeout(SECOND, replicas.first.run_now(|_| work(HOUR))).await.unwrap_err();
    replicas.locks.drain().await;
    replicas.assert_hour_passes(began).await;
}

/// Covers J3.
#[tokio::test(start_paused = true)]
async fn at_least_holds_after_serving_is_dropped() {
    let replicas = Replicas::new(HOUR);
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let run = move |_| {
        started.send(Instant::now()).unwrap();
        work(HOUR)
    };
    let serving = tokio::spawn(replicas.first.clone().serve_owned(Schedule::every(HOUR), run));
    let began = starts.recv().await.unwrap();
    serving.abort();
    serving.await.unwrap_err();
    replicas.locks.drain().await;
    replicas.assert_hour_passes(began).await;
}

/// The work ends just within the grace period, and its marker is written after that.
///
/// Covers J1.
#[tokio::test(start_paused = true)]
async fn release_does_not_overtake_the_marker_of_a_cancelled_run() {
    let replicas = Replicas::new(Duration::ZERO);
    let stop = |_| {
        replicas.shutdown.cancel();
        replicas.faults.always(Verb::TryAcquire, Fault::Late(SECOND));
        work(SECOND - SECOND / 10)
    };
    let _ = replicas.first.run(Occurrence::named("1"), stop).await;
    for _ in 0..20 {
        let run = replicas.second.run(Occurrence::named("1"), |_| work(SECOND)).await.unwrap();
        assert_matches!(run, Run::Skipped(Skipped::RunningElsewhere | Skipped::DoneAlready));
        sleep(SECOND / 10).await;
    }
}

/// Covers S1, G5.
#[tokio::test(start_paused = true)]
async fn cancelled_set_keeps_the_lock_of_a_running_task() {
    let locks = LockClient::new(MemoryProvider::new());
    let shutdown = CancellationToken::new();
    let began = Instant::now();
    let set = LockSet::new(&locks, ["a", "b"]).cancelled_by(shutdown.clone());
    let run = set.run(|set| {
        shutdown.cancel();
        set.leases()[1].spawn(sleep(5 * SECOND))
    });
    assert!(run.await.unwrap_err().is_cancelled());
    let _next = locks.lock("b").acquire().await.unwrap();
    assert_eq!(began.elapsed(), 5 * SECOND);
}

/// The longer outage also costs the job's lock, before the work has started.
///
/// Covers J2, J3.
#[tokio::test(start_paused = true)]
async fn outage_does_not_end_the_wait_for_at_least() {
    for outage in [None, Some(60 * SECOND)] {
        let replicas = Replicas::new(HOUR);
        assert_eq!(replicas.second.run_now(|_| work(SECOND)).await.unwrap(), Run::Done(()));
        let job = replicas.first.clone();
        let run =
            tokio::spawn(async move { job.run(Occurrence::named("1"), |_| work(SECOND)).await });
        sleep(SECOND).await;
        replicas.faults.always(Verb::TryAcquire, Fault::unavailable());
        replicas.faults.set_down(outage.is_some());
        sleep(outage.unwrap_or(20 * SECOND)).await;
        replicas.faults.clear();
        assert_eq!(run.await.unwrap().unwrap(), Run::Done(()));
    }
}

/// The last moments of a wait are too short for a response, which says nothing about the store.
///
/// Covers J3, W3.
#[tokio::test(start_paused = true)]
async fn short_wait_for_at_least_on_a_slow_link_is_no_outage() {
    for (at_least, expected) in [(HOUR, Run::Skipped(Skipped::TooSoon)), (SECOND, Run::Done(()))] {
        for wait in (10..60).map(|tenths| tenths * SECOND / 10) {
            let Replicas { faults, locks, second, .. } = Replicas::new(at_least);
            assert_eq!(second.run_now(|_| work(SECOND)).await.unwrap(), Run::Done(()));
            for verb in [Verb::TryAcquire, Verb::Release] {
                faults.always(verb, Fault::DelayAnswer(SECOND * 3 / 2));
            }

            let job = Job::builder(&locks, "job").at_least(at_least).wait_at_most(wait);
            let run = job.build().unwrap().run(Occurrence::named("1"), |_| work(SECOND)).await;
            assert_eq!(run.map_err(|error| error.to_string()), Ok(expected), "{wait:?}");
        }
    }
}

/// Covers J3.
#[tokio::test(start_paused = true)]
async fn short_wait_for_at_least_lasts_until_its_end() {
    let Replicas { locks, second, .. } = Replicas::new(2 * SECOND);
    assert_eq!(second.run_now(|_| work(SECOND)).await.unwrap(), Run::Done(()));

    let job = Job::builder(&locks, "job").at_least(2 * SECOND).wait_at_most(SECOND * 3 / 2);
    let run = job.build().unwrap().run(Occurrence::named("1"), |_| work(SECOND)).await;
    assert_eq!(run.unwrap(), Run::Done(()));
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_the_wait_for_an_unavailable_store_at_once() {
    for after in (0..40).map(|tenths| 5 * SECOND + tenths * SECOND / 10) {
        let replicas = Replicas::new(Duration::ZERO);
        replicas.faults.set_down(true);
        let began = Instant::now();
        let shut_down = async {
            sleep(after).await;
            replicas.shutdown.cancel();
        };
        let run = replicas.first.run(Occurrence::named("1"), |_| work(SECOND));
        assert!(tokio::join!(run, shut_down).0.unwrap_err().is_cancelled());
        assert_eq!(began.elapsed(), after);
    }
}

/// The lock expires while the success is being recorded, before or during the grace period.
///
/// Covers J4.
#[tokio::test(start_paused = true)]
async fn shutdown_ends_the_wait_for_a_marker_after_a_loss() {
    let grace = 10 * SECOND;
    for after in [5 * SECOND, 20 * SECOND] {
        let faults = Faults::new();
        let shutdown = CancellationToken::new();
        let locks = LockClient::new(faults.around(MemoryProvider::new()));
        let job = Job::builder(&locks, "job").ttl(12 * SECOND);
        let job = job.cancelled_by(shutdown.clone(), grace).build().unwrap();

        let began = Instant::now();
        let shut_down = async {
            sleep(after).await;
            shutdown.cancel();
        };
        let run = job.run_detailed(Occurrence::named("1"), |_| {
            faults.set_down(true);
            work(SECOND)
        });
        let finished = tokio::join!(run, shut_down).0.unwrap().output().unwrap();
        assert!(finished.recorded.unwrap_err().is_cancelled());
        assert_eq!(began.elapsed(), after + grace);

        // The marker is still written once the store is back.
        faults.set_down(false);
        sleep(10 * SECOND).await;
        let other = Job::builder(&locks, "job").build().unwrap();
        let run = other.run(Occurrence::named("1"), |_| work(SECOND)).await;
        assert_eq!(run.unwrap(), Run::Skipped(Skipped::DoneAlready));
    }
}
