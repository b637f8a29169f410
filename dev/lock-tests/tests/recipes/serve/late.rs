//! Catching up on an occurrence that is older than the `remember` time.

use std::time::Duration;

use lock_core::Error;
use lock_core::backend::Ttl;
use lock_memory::{Fault, Verb};
use lock_recipes::{CatchUp, JobBuilder, Occurrence, Run, Schedule};
use serde_json::json;
use tokio::time::sleep;

use super::world::{DAY, HOUR, MINUTE, SECOND, World, date, overwrite, succeed_after};

type Settings = fn(JobBuilder) -> JobBuilder;

const FEBRUARY: Duration = Duration::from_secs(31 * DAY.as_secs());
const MARCH: Duration = Duration::from_secs(59 * DAY.as_secs());

fn monthly() -> Schedule {
    Schedule::cron("0 0 1 * *", "UTC").unwrap()
}

/// Serves a monthly job for a few minutes. Its first attempt at each occurrence fails.
async fn deploy(world: &World, settings: Settings) -> Vec<(Duration, u32)> {
    let replica = world.replica();
    let (sender, attempts) = std::sync::mpsc::channel();
    replica.serve(settings(replica.builder("job")), monthly(), move |run| {
        let scheduled = run.scheduled().duration_since(date(Duration::ZERO)).unwrap();
        sender.send((scheduled, run.attempt())).unwrap();
        async move { if run.attempt() == 1 { Err("no paper") } else { Ok(()) } }
    });
    sleep(5 * MINUTE).await;
    replica.stop().await;
    attempts.try_iter().collect()
}

async fn run_february(world: &World) {
    let run = world.job().run(Occurrence::at(date(FEBRUARY)), async |_| Ok::<_, Error>(())).await;
    assert_eq!(run.unwrap(), Run::Done(()));
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn latest_occurrence_is_caught_up_until_the_next_is_due() {
    let all: Settings = |job| job.catch_up(CatchUp::All);
    for settings in [|job| job, all] {
        for (back, due, missed) in [
            (FEBRUARY + 3 * DAY, FEBRUARY, 0),
            (MARCH - HOUR, FEBRUARY, 0),
            (MARCH + 3 * DAY, MARCH, 1),
        ] {
            let world = World::new();
            deploy(&world, settings).await;
            world.until(back).await;
            assert_eq!(deploy(&world, settings).await, [(due, 1), (due, 2)]);
            assert_eq!(world.counts().await, [1, 0, missed]);
        }
    }
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn run_that_the_downtime_interrupted_is_retried() {
    let world = World::starting_at(FEBRUARY - MINUTE);
    let replica = world.replica();
    replica.serve(replica.builder("job"), monthly(), |_| succeed_after(HOUR));
    sleep(5 * MINUTE).await;
    replica.stop().await;

    sleep(3 * DAY).await;
    assert_eq!(deploy(&world, |job| job).await, [(FEBRUARY, 1), (FEBRUARY, 2)]);
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn explicit_limit_applies_and_a_missed_occurrence_stays_missed() {
    let limits: [Settings; 2] = [|job| job.start_within(HOUR), |job| job.remember(26 * HOUR)];
    for settings in limits {
        let world = World::new();
        deploy(&world, |job| job).await;
        world.until(FEBRUARY + 3 * DAY).await;
        assert_eq!(deploy(&world, settings).await, []);
        assert_eq!(deploy(&world, |job| job).await, []);
        assert_eq!(world.counts().await, [0, 0, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn new_job_does_not_look_back_for_days() {
    let since_january: Settings = |job| job.starting_at(date(Duration::ZERO));
    for settings in [|job| job, since_january] {
        let world = World::starting_at(FEBRUARY + 3 * DAY);
        assert_eq!(deploy(&world, settings).await, []);
        assert_eq!(world.counts().await, [0, 0, 0]);
    }
}

/// The later pauses push the first one out of the store.
#[tokio::test(start_paused = true)]
async fn paused_occurrence_is_not_caught_up() {
    for later_pauses in [0, 10] {
        let world = World::starting_at(FEBRUARY - HOUR);
        deploy(&world, |job| job).await;
        for _ in 0..=later_pauses {
            world.job().pause("maintenance", None).await.unwrap();
            sleep(DAY).await;
            world.job().resume().await.unwrap();
            sleep(DAY).await;
        }
        assert_eq!(deploy(&world, |job| job).await, []);
    }
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn success_through_run_is_not_repeated() {
    for ran in [FEBRUARY - 3 * DAY, FEBRUARY - SECOND, FEBRUARY + HOUR] {
        let world = World::new();
        deploy(&world, |job| job).await;
        world.until(ran).await;
        run_february(&world).await;
        world.until(MARCH - HOUR).await;
        assert_eq!(deploy(&world, |job| job).await, []);
        assert_eq!(world.counts().await, [1, 0, 0]);
    }
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn early_run_before_the_first_deployment_is_not_repeated() {
    let world = World::starting_at(FEBRUARY - HOUR);
    run_february(&world).await;
    deploy(&world, |job| job).await;
    sleep(3 * DAY).await;
    assert_eq!(deploy(&world, |job| job).await, []);
}

/// `Job::run` of version 0.1 may have done February's run, and left no trace after 26 hours.
///
/// Covers J1.
#[tokio::test(start_paused = true)]
async fn record_of_an_earlier_version_is_caught_up_late_only_after_the_upgrade() {
    let millis = |time| date(time).duration_since(std::time::UNIX_EPOCH).unwrap().as_millis();
    let record = json!({
        "kind": "job", "format": 1, "written": millis(DAY), "next": millis(FEBRUARY),
        "schedules": [{ "schedule": monthly().to_string(), "since": millis(DAY) }],
    });
    let world = World::starting_at(FEBRUARY + 3 * DAY);
    overwrite(&world, 1, &record.to_string(), Ttl::MAX).await;
    assert_eq!(deploy(&world, |job| job).await, []);

    world.until(MARCH + 3 * DAY).await;
    assert_eq!(deploy(&world, |job| job).await, [(MARCH, 1), (MARCH, 2)]);
    assert_eq!(world.counts().await, [1, 0, 1]);
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn success_on_a_shorter_schedule_is_not_repeated_if_only_its_marker_was_written() {
    let world = World::starting_at(FEBRUARY - HOUR);
    deploy(&world, |job| job).await;
    let daily = world.replica();
    let faults = daily.faults.clone();
    daily.serve(daily.builder("job"), Schedule::every(DAY), move |_| {
        faults.always(Verb::WriteValue, Fault::unavailable());
        succeed_after(SECOND)
    });
    world.until(FEBRUARY + 10 * SECOND).await;
    daily.crash();

    sleep(5 * DAY).await;
    assert_eq!(deploy(&world, |job| job).await, []);
    assert_eq!(world.counts().await[0], 1);
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn run_waits_until_it_can_read_the_record() {
    let world = World::starting_at(FEBRUARY - HOUR);
    deploy(&world, |job| job).await;
    let runner = world.replica();
    runner.faults.next(Verb::ReadValue, 3, Fault::unavailable());
    let job = runner.builder("job").build().unwrap();
    let run = job.run(Occurrence::at(date(FEBRUARY)), async |_| Ok::<_, Error>(())).await;
    assert_eq!(run.unwrap(), Run::Done(()));

    sleep(3 * DAY).await;
    assert_eq!(deploy(&world, |job| job).await, []);
}

/// This pins the field `late_after`.
#[tokio::test(start_paused = true)]
async fn stored_announcement_is_honored() {
    let record = json!({
        "kind": "job", "format": 1, "written": 1_798_848_000_000_u64, "next": 1_801_440_000_000_u64,
        "schedules": [{
            "schedule": "0 0 1 * * UTC",
            "since": 1_798_848_000_000_u64,
            "late_after": 1_798_848_000_000_u64,
        }],
    });
    let world = World::starting_at(FEBRUARY + 3 * DAY);
    overwrite(&world, 1, &record.to_string(), Ttl::MAX).await;
    assert_eq!(deploy(&world, |job| job).await, [(FEBRUARY, 1), (FEBRUARY, 2)]);
}
