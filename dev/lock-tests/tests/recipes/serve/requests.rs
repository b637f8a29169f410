//! Runs and retries on request.

use lock_core::observe::RunOutcome::{Failed, Interrupted, Succeeded};
use lock_core::{Error, ErrorKind};
use lock_recipes::{JobBuilder, JobRun, Occurrence, RunRecord};
use tokio::time::sleep;

use super::world::{HOUR, MINUTE, Replica, SECOND, World, crash, date, fail, succeed_after};

async fn run(world: &World) -> lock_core::Result<RunRecord> {
    world.job().request_run().await?.finished().await
}

async fn retry(world: &World) -> lock_core::Result<RunRecord> {
    world.job().request_retry().await?.finished().await
}

/// Serves a job whose scheduled attempts fail until the one with this number. Requested runs
/// succeed.
fn succeeding_at(world: &World, limit: u32, attempt: u32) -> Replica {
    let work = move |run: JobRun, _| async move {
        let is_scheduled = !run.occurrence().to_string().starts_with("run-");
        if is_scheduled && run.attempt() < attempt { Err("no paper") } else { Ok(()) }
    };
    world
        .replica()
        .hourly(|job| job.accept_requests().attempts(limit).backoff(HOUR / 3, HOUR), work)
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn each_retry_is_one_attempt_until_the_occurrence_has_succeeded() {
    let world = World::new();
    let _replicas = [(); 3].map(|()| succeeding_at(&world, 1, 3));
    world.until(HOUR + MINUTE).await;
    world.job().pause("repairs", None).await.unwrap();
    assert_eq!(retry(&world).await.unwrap().outcome, Some(Failed));
    world.until(3 * HOUR + MINUTE).await;
    assert_eq!((world.hours(), world.counts().await), (vec![1, 1], [0, 1, 0]));

    let done = retry(&world).await.unwrap();
    assert_eq!((done.outcome, done.attempt), (Some(Succeeded), 3));
    assert_eq!(done.occurrence.as_deref(), Some("2027-01-01T01:00:00Z"));
    assert!(retry(&world).await.unwrap_err().is_conflict());
    world.job().resume().await.unwrap();
    let status = world.status().await;
    assert_eq!((status.overdue(), world.counts().await), (None, [1, 0, 0]));
    let outcomes: Vec<_> = status.history.iter().map(|run| run.outcome.unwrap()).collect();
    assert_eq!(outcomes, [Succeeded, Failed, Failed]);
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn retry_during_a_backoff_takes_none_of_the_attempts_and_its_success_ends_them() {
    for (succeeds_at, attempts, counts) in [(2, 2, [1, 0, 0]), (9, 3, [0, 1, 0])] {
        let world = World::new();
        let _replica = succeeding_at(&world, 2, succeeds_at);
        world.until(HOUR + MINUTE).await;
        retry(&world).await.unwrap();
        world.until(HOUR + 50 * MINUTE).await;
        assert_eq!((world.hours(), world.counts().await), (vec![1; attempts], counts));
    }
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn requested_run_is_an_occurrence_of_its_own_and_clears_the_alert() {
    for limit in [1, 2] {
        let world = World::new();
        let _replicas = [(); 3].map(|()| succeeding_at(&world, limit, 9));
        world.until(HOUR + MINUTE).await;
        assert!(world.status().await.overdue().is_some());
        let done = run(&world).await.unwrap();
        assert_eq!(done.occurrence.as_deref(), Some("run-2027-01-01T01:01:00.000Z"));
        assert!(done.started <= Some(date(HOUR + MINUTE + 5 * SECOND)));
        let status = world.status().await;
        assert_eq!((status.overdue(), status.next), (None, Some(date(2 * HOUR))));
        sleep(10 * MINUTE).await;
        assert_eq!(world.starts().len(), 2);
    }
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn retry_is_not_attempted_if_the_occurrence_has_a_marker() {
    let world = World::new();
    let _replica = succeeding_at(&world, 1, 9);
    world.until(HOUR + MINUTE).await;
    let _ =
        world.job().run(Occurrence::at(date(HOUR)), async |_| Ok::<_, Error>(())).await.unwrap();
    let found = retry(&world).await.unwrap();
    assert_eq!((found.outcome, found.attempt), (Some(Succeeded), 0));
    assert_eq!((world.hours(), world.counts().await), (vec![1], [1, 0, 0]));
}

#[tokio::test(start_paused = true)]
async fn requested_retry_goes_to_a_replica_that_has_not_failed() {
    let world = World::new();
    let settings = |job: JobBuilder| job.accept_requests().attempts(1);
    let _broken = world.replica().hourly(settings, fail);
    world.until(HOUR + 4 * SECOND).await;
    let _healthy = world.replica().hourly(settings, |_, _| succeed_after(SECOND));
    sleep(SECOND / 2).await;
    assert_eq!(retry(&world).await.unwrap().outcome, Some(Succeeded));
}

#[tokio::test(start_paused = true)]
async fn request_waits_for_a_long_run_and_only_one_can_wait() {
    let world = World::new();
    let _replica =
        world.replica().hourly(JobBuilder::accept_requests, |_, _| succeed_after(HOUR / 3));
    world.until(HOUR + MINUTE).await;
    let request = world.job().request_run().await.unwrap();
    assert!(world.job().request_run().await.unwrap_err().is_contended());
    assert_eq!(request.started().await.unwrap().started, Some(date(HOUR + HOUR / 3)));
    assert_eq!(
        world.status().await.running.unwrap().occurrence.as_deref(),
        Some(request.occurrence())
    );
    assert_eq!(request.finished().await.unwrap().outcome, Some(Succeeded));
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn requested_attempt_that_crashes_is_reported_and_not_repeated() {
    let world = World::new();
    let _replicas = [(); 2].map(|()| world.replica().hourly(JobBuilder::accept_requests, crash));
    sleep(MINUTE).await;
    assert_eq!(run(&world).await.unwrap().outcome, Some(Interrupted));
    sleep(15 * MINUTE).await;
    assert_eq!((world.starts().len(), world.counts().await), (1, [0; 3]));
}

#[tokio::test(start_paused = true)]
async fn request_that_nobody_hears_is_withdrawn() {
    let world = World::new();
    assert!(run(&world).await.unwrap_err().is_conflict());
    let _deaf = world.replica().working_for(SECOND);
    sleep(MINUTE).await;
    assert_eq!(run(&world).await.unwrap_err().kind(), ErrorKind::TimedOut);
    assert!(world.now() < 32 * MINUTE);
    let _late = succeeding_at(&world, 1, 1);
    sleep(MINUTE).await;
    assert_eq!(world.starts(), []);
}

#[tokio::test(start_paused = true)]
async fn request_that_nobody_waits_for_expires_and_none_survives_a_reset() {
    for is_reset in [false, true] {
        let world = World::new();
        let _deaf = world.replica().working_for(SECOND);
        sleep(MINUTE).await;
        drop(world.job().request_run().await.unwrap());
        if is_reset {
            world.job().reset().await.unwrap();
        } else {
            sleep(10 * MINUTE).await;
        }
        let _late = succeeding_at(&world, 1, 1);
        sleep(MINUTE).await;
        assert_eq!(world.starts(), []);
    }
}

/// Covers J3.
#[tokio::test(start_paused = true)]
async fn request_that_comes_too_soon_is_declined() {
    let world = World::new();
    let settings = |job: JobBuilder| job.accept_requests().at_least(HOUR / 2);
    let _replica = world.replica().hourly(settings, |_, _| succeed_after(SECOND));
    world.until(HOUR + MINUTE).await;
    let error = run(&world).await.unwrap_err();
    assert!(error.is_conflict() && error.to_string().contains("`at_least`"), "{error}");
    world.until(HOUR + 50 * MINUTE).await;
    assert_eq!(world.hours(), [1]);
}

/// The manual states this figure.
#[tokio::test(start_paused = true)]
async fn idle_listener_sends_thirteen_requests_a_minute() {
    let world = World::new();
    let replica = succeeding_at(&world, 1, 1);
    world.until(49 * MINUTE + SECOND).await;
    replica.faults.forget_calls();
    sleep(10 * MINUTE).await;
    assert_eq!(replica.faults.calls().len(), 130);
}
