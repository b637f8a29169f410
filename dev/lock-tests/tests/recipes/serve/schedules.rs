//! One job with several schedules: during a rollout, side by side, or combined.

use std::time::Duration;

use lock_recipes::Schedule;

use super::world::{DAY, HOUR, MINUTE, Replica, SECOND, World, date, succeed_after};

fn serve(world: &World, schedule: Schedule) -> Replica {
    let replica = world.replica();
    replica.serve(replica.builder("job"), schedule, |_| succeed_after(SECOND));
    replica
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn rolling_change_leaves_no_alert_and_the_next_change_runs_nothing() {
    let world = World::starting_at(10 * HOUR + MINUTE);
    let old = serve(&world, Schedule::every(5 * MINUTE));
    world.until(10 * HOUR + 4 * MINUTE + 40 * SECOND).await;
    let new = serve(&world, Schedule::every(DAY));
    world.until(10 * HOUR + 5 * MINUTE + 20 * SECOND).await;
    old.stop().await;
    for time in [10 * HOUR + 10 * MINUTE + 6 * SECOND, 17 * HOUR] {
        world.until(time).await;
        let status = world.status().await;
        assert_eq!((status.next, status.overdue()), (Some(date(DAY)), None));
    }
    new.stop().await;
    let _newest = serve(&world, Schedule::every(2 * HOUR));
    world.until(17 * HOUR + 30 * MINUTE).await;
    assert_eq!(world.counts().await, [1, 0, 0]);
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn schedule_that_was_withdrawn_does_not_run_the_past_when_it_returns() {
    let world = World::new();
    let _hourly = serve(&world, Schedule::every(HOUR));
    let mut trial = serve(&world, Schedule::every(90 * MINUTE));
    world.until(35 * MINUTE).await;
    trial.stop().await;
    world.until(4 * HOUR + 40 * MINUTE).await;
    assert_eq!(world.status().await.schedule.as_deref(), Some("every 1h"));
    trial = serve(&world, Schedule::every(90 * MINUTE));
    world.until(4 * HOUR + 50 * MINUTE).await;
    trial.stop().await;
    assert_eq!(world.counts().await, [4, 0, 0]);
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn new_schedule_counts_what_the_old_one_owed_instead_of_running_in_the_past() {
    let world = World::new();
    let old = serve(&world, Schedule::every(HOUR));
    world.until(35 * MINUTE).await;
    old.stop().await;
    world.until(3 * HOUR + 40 * MINUTE).await;
    let _new = serve(&world, Schedule::every(90 * MINUTE));
    world.until(3 * HOUR + 50 * MINUTE).await;
    assert_eq!(world.counts().await, [0, 0, 3]);
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn occurrence_that_falls_between_the_old_schedule_and_the_new_is_counted() {
    let world = World::new();
    let old = serve(&world, Schedule::every(HOUR));
    world.until(59 * MINUTE).await;
    old.stop().await;
    world.until(HOUR + 2 * SECOND).await;
    let _new = serve(&world, Schedule::every(90 * MINUTE));
    world.until(HOUR + 35 * MINUTE).await;
    assert_eq!(world.counts().await, [1, 0, 1]);
}

/// Returns six schedules that are each due once an hour, at 5, 15, … and 55 minutes past.
fn six() -> [Schedule; 6] {
    [5, 15, 25, 35, 45, 55]
        .map(|minute| Schedule::cron(&format!("{minute} * * * *"), "UTC").unwrap())
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn schedules_that_are_served_side_by_side_account_for_every_occurrence() {
    let world = World::new();
    let mut replicas = six().map(|schedule| serve(&world, schedule));
    world.until(3 * HOUR + 30 * MINUTE).await;
    assert_eq!(world.counts().await, [18, 0, 0]);

    // An outage of the store, and then of all replicas.
    replicas.iter().for_each(Replica::disconnect);
    world.until(5 * HOUR + 30 * MINUTE).await;
    replicas.iter().for_each(|replica| replica.faults.clear());
    world.until(5 * HOUR + 33 * MINUTE).await;
    assert_eq!(world.counts().await.iter().sum::<u64>(), 30);
    for replica in &replicas {
        replica.stop().await;
    }
    world.until(7 * HOUR + 30 * MINUTE).await;
    replicas = six().map(|schedule| serve(&world, schedule));
    world.until(7 * HOUR + 33 * MINUTE).await;
    assert_eq!(world.counts().await.iter().sum::<u64>(), 42);
    drop(replicas);
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn combined_schedule_runs_coinciding_times_once() {
    let world = World::starting_at(MINUTE);
    let [a, b] = [20, 30].map(|minutes| Schedule::every(minutes * MINUTE));
    let replicas = [serve(&world, a.clone().or(b.clone())), serve(&world, b.clone().or(a).or(b))];
    world.until(HOUR + MINUTE).await;
    assert_eq!(world.status().await.schedule.as_deref(), Some("every 20m | every 30m"));
    assert_eq!(world.counts().await, [4, 0, 0]);

    replicas.iter().for_each(Replica::disconnect);
    world.until(3 * HOUR + MINUTE).await;
    replicas.iter().for_each(|replica| replica.faults.clear());
    world.until(3 * HOUR + 2 * MINUTE).await;
    assert_eq!(world.counts().await, [5, 0, 7]);
}

#[tokio::test(start_paused = true)]
async fn schedule_with_very_many_parts_fits_into_the_record() {
    let world = World::new();
    let parts = (1..300).map(|part| Schedule::every(9_000 * DAY + Duration::from_millis(part)));
    let _replica = serve(&world, parts.fold(Schedule::every(HOUR), Schedule::or));
    world.until(HOUR + MINUTE).await;
    assert!(world.status().await.schedule.unwrap().len() < 700);
    assert_eq!(world.counts().await, [1, 0, 0]);
}
