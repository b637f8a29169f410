//! Occurrences that the work has failed for good.

use lock_core::Error;
use lock_core::observe::RunOutcome::{Failed, Succeeded};
use lock_memory::{Fault, Verb};
use lock_recipes::{Job, JobBuilder, JobRun, Occurrence, Run, Schedule, Skipped};

use super::world::{DAY, HOUR, MINUTE, Replica, World};

fn first() -> Occurrence {
    Occurrence::named("2027-01-01T01:00:00Z")
}

fn job(replica: &Replica) -> Job {
    let job = replica.builder("job").accept_requests().backoff(20 * MINUTE, 20 * MINUTE);
    job.allow_giving_up().build().unwrap()
}

/// Serves an hourly job whose work calls `first`, and then fails.
fn serve_failing<F>(replica: &Replica, first: impl Fn(Job, JobRun) -> F + Send + 'static)
where
    F: Future<Output = ()> + Send,
{
    let job = job(replica);
    let clone = job.clone();
    let work = move |run| {
        let first = first(clone.clone(), run);
        async {
            first.await;
            Err("no paper")
        }
    };
    tokio::spawn(async move { job.serve(Schedule::every(HOUR), work).await });
}

async fn run(job: &Job) -> Run<()> {
    job.run(first(), async |_| Ok::<_, Error>(())).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn served_occurrence_fails_at_once_and_run_skips_it() {
    let world = World::new();
    serve_failing(&world.replica(), async |job, run| job.give_up(run.occurrence()).await.unwrap());
    world.until(HOUR + MINUTE).await;
    assert_eq!(world.counts().await, [0, 1, 0]);
    assert_eq!(run(&job(&world.replica())).await, Run::Skipped(Skipped::GaveUp));

    world.until(2 * HOUR - MINUTE).await;
    assert_eq!(world.status().await.history.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn served_occurrence_fails_even_without_its_marker() {
    let world = World::new();
    let replica = world.replica();
    let faults = replica.faults.clone();
    serve_failing(&replica, move |job, run| {
        let error = Error::new(lock_core::ErrorKind::Corrupt, "injected");
        faults.next(Verb::TryAcquire, 1, Fault::Fail(error));
        async move { drop(job.give_up(run.occurrence()).await.unwrap_err()) }
    });
    world.until(HOUR + MINUTE).await;
    assert_eq!(world.counts().await, [0, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn giving_up_another_occurrence_leaves_the_attempts() {
    let world = World::new();
    let other = async |job: Job, _| job.give_up(&Occurrence::named("other")).await.unwrap();
    serve_failing(&world.replica(), other);
    world.until(2 * HOUR - MINUTE).await;
    assert_eq!(world.status().await.history.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn requested_retry_that_gives_up_ends_the_remaining_attempts() {
    let world = World::new();
    serve_failing(&world.replica(), async |job, run| {
        if run.is_requested() {
            job.give_up(run.occurrence()).await.unwrap();
        }
    });
    world.until(HOUR + MINUTE).await;
    let run = world.job().request_retry().await.unwrap().finished().await.unwrap();
    assert_eq!((run.outcome, run.error.as_deref()), (Some(Failed), Some("no paper")));
    assert_eq!(world.counts().await, [0, 1, 0]);

    world.until(2 * HOUR - MINUTE).await;
    assert_eq!(world.status().await.history.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn marker_stops_only_the_scheduled_attempts_of_its_occurrence() {
    let world = World::new();
    job(&world.replica()).give_up(&first()).await.unwrap();
    let job = job(&world.replica());
    tokio::spawn(job.serve_owned(Schedule::every(HOUR), async |_| Ok::<_, &str>(())));
    world.until(HOUR + MINUTE).await;
    assert_eq!(world.counts().await, [0, 1, 0]);

    let retry = world.job().request_retry().await.unwrap().finished().await.unwrap();
    assert_eq!(retry.outcome, Some(Succeeded));
    assert_eq!(run(&job).await, Run::Skipped(Skipped::DoneAlready));
    world.until(2 * HOUR + MINUTE).await;
    assert_eq!(world.counts().await, [2, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn marker_of_a_named_occurrence_lasts_as_long_as_a_success() {
    let world = World::new();
    let job = job(&world.replica());
    job.give_up(&first()).await.unwrap();
    world.until(31 * DAY).await;
    assert_eq!(run(&job).await, Run::Skipped(Skipped::GaveUp));
    world.until(33 * DAY).await;
    assert_eq!(run(&job).await, Run::Done(()));
}

#[tokio::test(start_paused = true)]
async fn other_jobs_neither_write_nor_obey_the_marker() {
    let world = World::new();
    let error = world.job().give_up(&first()).await.unwrap_err();
    assert!(error.is_invalid() && error.to_string().contains("`allow_giving_up`"), "{error}");

    job(&world.replica()).give_up(&first()).await.unwrap();
    let _replica = world.replica().working_for(MINUTE);
    world.until(HOUR + 2 * MINUTE).await;
    assert_eq!(world.counts().await, [1, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn only_a_job_that_may_give_up_reads_the_marker_once_per_attempt() {
    for per_attempt in [0, 1] {
        let settings = |job: JobBuilder| if per_attempt == 1 { job.allow_giving_up() } else { job };
        let world = World::new();
        let replica = world.replica().hourly(settings, super::world::fail);
        let reads = || {
            let calls = replica.faults.calls();
            calls.iter().filter(|call| call.key.as_str().contains("/fail/")).count()
        };
        world.until(2 * HOUR - MINUTE).await;
        assert_eq!((world.hours().len(), reads()), (3, 3 * per_attempt));

        let job = settings(replica.builder("job")).build().unwrap();
        assert_eq!(run(&job).await, Run::Done(()));
        assert_eq!(reads(), 4 * per_attempt);
    }
}
