//! A store that forgets what a replica knows, and resets, which make a replica forget.

use lock_core::ErrorKind;
use lock_core::backend::Ttl;
use lock_recipes::{CatchUp, JobBuilder};
use serde_json::json;
use tokio::time::sleep;

use super::world::{
    HOUR, MINUTE, Replica, SECOND, World, overwrite, overwrite_key, stored, stored_key,
    succeed_after,
};

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn replica_repeats_nothing_after_a_return_to_a_snapshot() {
    // The old record has its own token, or that of a replica which has continued from it.
    for is_rewritten in [false, true] {
        let world = World::new();
        let settings = |job: JobBuilder| job.catch_up(CatchUp::All);
        let _replica = world.replica().hourly(settings, |_, _| succeed_after(SECOND));
        world.until(HOUR + MINUTE).await;
        let snapshot = stored(&world).await;
        world.until(4 * HOUR + MINUTE).await;
        let token = world.locks().lock("job").acquire().await.unwrap().fencing_token().unwrap();
        let token = if is_rewritten { token.as_u64() } else { 1 };
        overwrite(&world, token, &snapshot.to_string(), Ttl::MAX).await;
        for hour in 2..=4 {
            world.store.expire_now(format!("job/done/2027-01-01T0{hour}:00:00Z").as_str());
        }
        world.until(5 * HOUR + MINUTE).await;
        assert_eq!((world.hours(), world.counts().await), (vec![1, 2, 3, 4, 5], [5, 0, 0]));
    }
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn work_that_finishes_while_the_login_is_rejected_is_not_repeated() {
    let world = World::new();
    let work = async |_, replica: Replica| {
        replica.fail_with(ErrorKind::Denied);
        Ok(())
    };
    let replica = world.replica().hourly(|job| job, work);
    world.until(HOUR + 3 * MINUTE).await;
    replica.faults.clear();
    sleep(10 * MINUTE).await;
    assert_eq!((world.hours(), world.counts().await), (vec![1], [1, 0, 0]));
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn reset_does_not_bring_back_an_occurrence_that_was_given_up() {
    // The release of 2026-12-26 reset a job by storing an empty record.
    for is_old_reset in [false, true] {
        let world = World::new();
        let work = async |_, _| Ok(());
        let first = world.replica().hourly(|job| job, work);
        world.until(HOUR + MINUTE).await;
        first.stop().await;
        let second = world.replica().hourly(|job| job.attempts(1), super::world::fail);
        world.until(2 * HOUR + MINUTE).await;
        second.stop().await;
        if is_old_reset {
            overwrite(&world, 1, r#"{"kind":"job","format":1}"#, Ttl::MAX).await;
        } else {
            world.job().reset().await.unwrap();
        }
        let _third = world.replica().hourly(|job| job, work);
        world.until(3 * HOUR + MINUTE).await;
        assert_eq!(world.hours(), [1, 2, 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn record_with_a_token_ahead_of_the_lock_is_reported_and_a_reset_wins() {
    let world = World::new();
    let replica = world.replica().working_for(SECOND);
    world.until(HOUR + MINUTE).await;
    let mut record = stored(&world).await;
    record["succeeded"] = json!(7);
    overwrite(&world, u64::MAX / 4, &record.to_string(), Ttl::MAX).await;
    world.until(2 * HOUR + 30 * SECOND).await;
    let events = replica.events().await;
    assert!(
        events[1].contains("larger fencing token") && events[1].contains("reset"),
        "{events:?}"
    );

    world.job().reset().await.unwrap();
    world.until(3 * HOUR + MINUTE).await;
    assert_eq!((world.hours(), world.counts().await), (vec![1, 3], [1, 0, 0]));
}

const CONTROL: &str = "job/control";

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn pause_that_a_snapshot_brings_back_stays_ended() {
    // An operator may write on top of the old value before the replica sees it.
    for is_rewritten in [false, true] {
        let world = World::new();
        let _replica = world.replica().working_for(SECOND);
        sleep(MINUTE).await;
        world.job().pause("repairs", None).await.unwrap();
        let snapshot = stored_key(&world, CONTROL).await.to_string();
        sleep(MINUTE).await;
        world.job().resume().await.unwrap();
        world.until(HOUR + MINUTE).await;
        overwrite_key(&world, CONTROL, 1, &snapshot, Ttl::MAX).await;
        if is_rewritten {
            drop(world.job().request_run().await.unwrap());
        }
        world.until(2 * HOUR + MINUTE).await;
        assert_eq!((world.hours(), world.status().await.pause), (vec![1, 2], None));
    }
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn pause_that_the_store_has_lost_is_restored_unless_there_is_a_newer_one() {
    for (is_paused_again, reason) in [(false, "repairs"), (true, "audit")] {
        let world = World::new();
        let _replica = world.replica().working_for(SECOND);
        sleep(MINUTE).await;
        world.job().pause("repairs", None).await.unwrap();
        sleep(5 * MINUTE).await;
        overwrite_key(&world, CONTROL, 1, "", Ttl::MAX).await;
        if is_paused_again {
            world.job().pause("audit", None).await.unwrap();
        }
        world.until(HOUR + MINUTE).await;
        assert_eq!(world.hours(), [0; 0]);
        assert_eq!(world.status().await.pause.unwrap().reason, reason);
    }
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn request_that_a_snapshot_brings_back_stays_withdrawn() {
    let world = World::new();
    let _replica =
        world.replica().hourly(JobBuilder::accept_requests, |_, _| succeed_after(5 * MINUTE));
    world.until(HOUR + SECOND).await;
    let request = world.job().request_run().await.unwrap();
    let snapshot = stored_key(&world, CONTROL).await.to_string();
    assert!(request.withdraw().await.unwrap());
    sleep(2 * MINUTE).await;
    overwrite_key(&world, CONTROL, 1, &snapshot, Ttl::MAX).await;
    sleep(10 * MINUTE).await;
    assert_eq!(world.hours(), [1]);
}
