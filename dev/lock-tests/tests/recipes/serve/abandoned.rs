//! Occurrences that `lockctl` has failed for good.

use lock_core::observe::RunOutcome::{Failed, Succeeded};
use lock_recipes::{JobBuilder, JobRun, Occurrence, Schedule};

use super::world::{HOUR, MINUTE, World};

#[tokio::test(start_paused = true)]
async fn requested_retry_that_gives_up_ends_the_remaining_attempts() {
    let world = World::new();
    let settings = |job: JobBuilder| job.accept_requests().backoff(20 * MINUTE, 20 * MINUTE);
    let _replica = world.replica().hourly(settings, async |run: JobRun, _| {
        if run.is_requested() {
            run.__give_up("stray process".into());
        }
        Err("no paper")
    });
    world.until(HOUR + MINUTE).await;
    let run = world.job().request_retry().await.unwrap().finished().await.unwrap();
    assert_eq!((run.outcome, run.error.as_deref()), (Some(Failed), Some("stray process")));

    world.until(2 * HOUR - MINUTE).await;
    assert_eq!(world.hours(), [1, 1]);
    assert_eq!(world.counts().await, [0, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn marker_stops_only_the_scheduled_attempts_of_its_occurrence() {
    let world = World::new();
    world.job().__abandon(&Occurrence::named("2027-01-01T01:00:00Z")).await.unwrap();
    let job = world.replica().builder("job").accept_requests().build().unwrap();
    let job = job.__skipping_abandoned();
    tokio::spawn(
        async move { job.serve(Schedule::every(HOUR), async |_| Ok::<_, &str>(())).await },
    );
    world.until(HOUR + MINUTE).await;
    assert_eq!(world.counts().await, [0, 1, 0]);

    let run = world.job().request_retry().await.unwrap().finished().await.unwrap();
    assert_eq!(run.outcome, Some(Succeeded));
    world.until(2 * HOUR + MINUTE).await;
    assert_eq!(world.counts().await, [2, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn other_jobs_ignore_the_marker() {
    let world = World::new();
    world.job().__abandon(&Occurrence::named("2027-01-01T01:00:00Z")).await.unwrap();
    let _replica = world.replica().working_for(MINUTE);
    world.until(HOUR + 2 * MINUTE).await;
    assert_eq!(world.counts().await, [1, 0, 0]);
}
