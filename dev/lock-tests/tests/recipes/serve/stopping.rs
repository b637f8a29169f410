//! Work that returns `Ok` around a request to stop.

use lock_memory::{Fault, Verb};
use lock_recipes::JobRun;
use tokio::time::sleep;

use super::world::{HOUR, MINUTE, SECOND, World};

/// How the work learns that it should stop.
#[derive(Clone, Copy, Debug)]
enum Notice {
    Polling,
    Waiting,
    /// It returns at once, and leaves the rest to a task.
    InTask,
}

async fn stop_early(run: JobRun, notice: Notice) -> Result<(), &'static str> {
    match notice {
        Notice::Polling => {
            while !run.is_stopping() {
                sleep(SECOND / 10).await;
            }
        }
        Notice::Waiting => run.stopping().await,
        Notice::InTask => drop(run.lease().clone().spawn(async move { run.stopping().await })),
    }
    Ok(())
}

/// Covers J5, J6.
#[tokio::test(start_paused = true)]
async fn work_that_has_seen_a_shutdown_is_not_done() {
    for notice in [Notice::Polling, Notice::Waiting, Notice::InTask] {
        for (limit, hours, counts) in [(1, vec![1], [0, 1, 0]), (2, vec![1, 1], [1, 0, 0])] {
            let world = World::new();
            let work = move |run, _| stop_early(run, notice);
            let first = world.replica().hourly(|job| job.attempts(limit), work);
            world.until(HOUR + SECOND).await;
            first.stop().await;
            assert!(first.events().await.contains(&"interrupted".into()), "{notice:?}");

            let _second = world.replica().working_for(SECOND);
            sleep(MINUTE).await;
            assert_eq!((world.hours(), world.counts().await), (hours, counts), "{notice:?}");
        }
    }
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn work_that_has_seen_a_loss_is_not_done() {
    for notice in [Notice::Polling, Notice::Waiting, Notice::InTask] {
        let world = World::new();
        let first = world.replica().hourly(|job| job, move |run, _| stop_early(run, notice));
        world.until(HOUR + SECOND).await;
        first.faults.always(Verb::Renew, Fault::unavailable());
        sleep(30 * SECOND).await;
        first.stop().await;

        let _second = world.replica().working_for(SECOND);
        sleep(MINUTE).await;
        assert_eq!((world.hours(), world.counts().await), (vec![1, 1], [1, 0, 0]), "{notice:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_finishes_without_seeing_the_shutdown_succeeds() {
    let world = World::new();
    let work = async |run: JobRun, _| {
        assert!(!run.is_stopping());
        tokio::time::timeout(SECOND, run.stopping()).await.unwrap_err();
        sleep(10 * SECOND).await;
        Ok(())
    };
    let replica = world.replica().hourly(|job| job, work);
    world.until(HOUR + 5 * SECOND).await;
    replica.stop().await;
    assert_eq!(world.counts().await, [1, 0, 0]);
}
