//! The state that a replica reports, which must never hide an overdue job.

use lock_recipes::{JobBuilder, JobRun};
use tokio::time::sleep;

use super::world::{DAY, Gauges, HOUR, MINUTE, SECOND, World, date, fail, succeed_after};

const PAUSED: Gauges = Gauges { is_paused: true, deadline: None };

fn due_at(hour: u32) -> Gauges {
    Gauges { is_paused: false, deadline: Some(date(hour * HOUR)) }
}

#[tokio::test(start_paused = true)]
async fn replica_follows_the_pause_while_its_run_hangs() {
    for ends_by_itself in [false, true] {
        let world = World::new();
        let work = async |run: JobRun, _| {
            if run.is_requested() { succeed_after(DAY).await } else { Err("no paper") }
        };
        let replica = world.replica().hourly(|job| job.accept_requests().attempts(1), work);
        world.until(HOUR + MINUTE).await;
        let until = ends_by_itself.then(|| date(HOUR + 10 * MINUTE));
        world.job().pause("repairs", until).await.unwrap();
        world.job().request_retry().await.unwrap().started().await.unwrap();
        world.until(HOUR + 10 * MINUTE).await;
        assert_eq!(replica.gauges().await, PAUSED);

        world.job().resume().await.unwrap();
        sleep(MINUTE).await;
        assert_eq!(replica.gauges().await, due_at(1));
        world.job().pause("more repairs", None).await.unwrap();
        sleep(MINUTE).await;
        assert_eq!(replica.gauges().await, PAUSED);
    }
}

#[tokio::test(start_paused = true)]
async fn replica_that_is_cut_off_or_has_stopped_reports_no_pause() {
    for stops in [false, true] {
        let world = World::new();
        let replica = world.replica().working_for(SECOND);
        sleep(MINUTE).await;
        world.job().pause("repairs", None).await.unwrap();
        sleep(2 * MINUTE).await;
        assert_eq!(replica.gauges().await, PAUSED);
        if stops {
            replica.stop().await;
        } else {
            replica.disconnect();
            sleep(MINUTE + SECOND).await;
        }
        assert_eq!(replica.gauges().await, due_at(1));
    }
}

#[tokio::test(start_paused = true)]
async fn replica_that_cannot_record_its_run_reports_no_pause() {
    let world = World::new();
    let replica =
        world.replica().hourly(JobBuilder::accept_requests, |_, _| succeed_after(5 * SECOND));
    sleep(MINUTE).await;
    world.job().pause("repairs", None).await.unwrap();
    world.job().request_run().await.unwrap().started().await.unwrap();
    replica.disconnect();
    sleep(3 * MINUTE).await;
    assert!(!replica.gauges().await.is_paused);
}

/// The alert takes the latest deadline of all replicas.
#[tokio::test(start_paused = true)]
async fn replica_that_is_cut_off_does_not_assume_that_a_run_succeeds() {
    let world = World::new();
    let replica = world.replica().working_for(20 * MINUTE);
    world.until(HOUR + MINUTE).await;
    assert_eq!(replica.gauges().await, due_at(2));
    replica.disconnect();
    sleep(2 * MINUTE).await;
    assert_eq!(replica.gauges().await, due_at(1));
}

/// A holder of the job's lock keeps the operator from announcing a change.
#[tokio::test(start_paused = true)]
async fn idle_replica_notices_a_change_that_was_not_announced() {
    let world = World::new();
    let replica = world.replica().hourly(|job| job.attempts(1), fail);
    sleep(MINUTE).await;
    world.job().pause("repairs", None).await.unwrap();
    sleep(2 * MINUTE).await;
    let by_hand = world.locks().lock("job").acquire().await.unwrap();
    world.job().resume().await.unwrap();
    sleep(2 * MINUTE).await;
    assert_eq!(replica.gauges().await, due_at(1));
    by_hand.release().await.unwrap();

    world.until(HOUR + 5 * MINUTE).await;
    let _by_hand = world.locks().lock("job").acquire().await.unwrap();
    world.job().pause("more repairs", None).await.unwrap();
    sleep(2 * MINUTE).await;
    assert_eq!(replica.gauges().await, PAUSED);
}
