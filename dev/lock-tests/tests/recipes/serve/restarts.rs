//! A replica that restarts, and so has forgotten its own failures.

use std::sync::Arc;

use lock_memory::{Fault, Verb};
use lock_recipes::{JobBuilder, JobRun};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::world::{HOUR, MINUTE, Replica, SECOND, World, crash, succeed_after};

/// Starts a replica that ends in every attempt, and is restarted under a new name. It either
/// crashes in the work, or exits just after the work has failed.
fn restart_forever(world: &World, attempts: u32, crashes: bool) {
    let world = world.clone();
    tokio::spawn(async move {
        for life in 0..u64::MAX {
            let attempted = Arc::new(Notify::new());
            let signal = Arc::clone(&attempted);
            let work = move |run: JobRun, replica: Replica| {
                signal.notify_one();
                async move { if crashes { crash(run, replica).await } else { Err("no memory") } }
            };
            let settings = |job: JobBuilder| {
                job.note(format!("pid {life}")).attempts(attempts).accept_requests()
            };
            let replica = world.replica_with(None).hourly(settings, work);
            attempted.notified().await;
            sleep(SECOND / 100).await;
            replica.crash();
        }
    });
}

/// Starts a replica that is further from the store.
fn healthy(world: &World, attempts: u32) -> Replica {
    let settings = |job: JobBuilder| job.attempts(attempts).accept_requests();
    let replica = world.replica().hourly(settings, |_, _| succeed_after(SECOND));
    replica.faults.always(Verb::ReadValue, Fault::DelayAnswer(SECOND / 20));
    replica
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn restarted_replica_leaves_the_retry_to_a_healthy_one() {
    for crashes in [true, false] {
        let world = World::new();
        restart_forever(&world, 2, crashes);
        let _healthy = healthy(&world, 2);
        world.until(5 * HOUR + 30 * MINUTE).await;
        assert_eq!(world.hours(), [1, 1, 2, 2, 3, 3, 4, 4, 5, 5]);
        assert_eq!(world.counts().await, [5, 0, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_replica_leaves_a_requested_retry_to_a_healthy_one() {
    for offset in 0..5 {
        let world = World::new();
        restart_forever(&world, 1, true);
        let _healthy = healthy(&world, 1);
        world.until(HOUR + 5 * MINUTE + offset * SECOND).await;
        world.job().request_retry().await.unwrap().finished().await.unwrap();
        assert_eq!(world.counts().await, [1, 0, 0]);
    }
}
