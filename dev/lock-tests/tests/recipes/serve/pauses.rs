//! Pausing and resuming.

use lock_core::{Error, ErrorKind};
use lock_memory::{Fault, Verb};
use lock_recipes::{CatchUp, JobBuilder};
use tokio::time::sleep;

use super::world::{DAY, HOUR, MINUTE, SECOND, World, date, fail, succeed_after};

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn pause_lets_a_run_finish_and_is_neither_overdue_nor_caught_up() {
    for catch_up in [CatchUp::Latest, CatchUp::All] {
        let world = World::new();
        let settings = |job: JobBuilder| job.catch_up(catch_up);
        let _replicas =
            [(); 2].map(|()| world.replica().hourly(settings, |_, _| succeed_after(MINUTE)));
        world.until(HOUR + SECOND).await;
        world.job().pause("maintenance", None).await.unwrap();
        world.until(4 * HOUR + 30 * MINUTE).await;
        let status = world.status().await;
        assert_eq!((status.succeeded, status.paused, status.deadline), (1, 3, None));
        let pause = status.pause.unwrap();
        assert_eq!(
            (&*pause.reason, pause.since, pause.until),
            ("maintenance", date(HOUR + SECOND), None)
        );

        assert_eq!(
            [world.job().resume().await.unwrap(), world.job().resume().await.unwrap()],
            [true, false]
        );
        assert_eq!(world.status().await.overdue(), None);
        world.until(5 * HOUR + 5 * MINUTE).await;
        assert_eq!((world.hours(), world.counts().await), (vec![1, 5], [2, 0, 0]));
    }
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn pauses_that_no_replica_saw_are_not_caught_up_either() {
    for (catch_up, hours, counts) in
        [(CatchUp::All, &[1, 2, 5][..], [3, 0, 3]), (CatchUp::Latest, &[], [0, 1, 5])]
    {
        let world = World::new();
        let first = world.replica().working_for(SECOND);
        sleep(MINUTE).await;
        first.stop().await;
        for (from, until) in [(2, 4), (5, 6)] {
            world.until(from * HOUR + MINUTE).await;
            world.job().pause("", Some(date(until * HOUR + MINUTE))).await.unwrap();
        }
        world.until(6 * HOUR + 30 * MINUTE).await;
        let _second =
            world.replica().hourly(|job| job.catch_up(catch_up), |_, _| succeed_after(SECOND));
        sleep(MINUTE).await;
        let status = world.status().await;
        assert_eq!(
            (&*world.hours(), [status.succeeded, status.missed, status.paused]),
            (hours, counts)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn pause_holds_back_a_retry_until_it_ends() {
    let world = World::new();
    let _replica = world.replica().hourly(|job| job.attempts(2), fail);
    world.until(HOUR + SECOND).await;
    world.job().pause("", Some(date(HOUR + 20 * MINUTE))).await.unwrap();
    world.until(HOUR + 30 * MINUTE).await;
    assert_eq!(world.starts(), [(1, HOUR), (1, HOUR + 20 * MINUTE)]);
    for until in [HOUR, 400 * DAY] {
        assert!(world.job().pause("", Some(date(until))).await.unwrap_err().is_invalid());
    }
}

#[tokio::test(start_paused = true)]
async fn paused_replica_sends_no_more_requests_than_an_idle_one() {
    let world = World::new();
    let replica = world.replica().working_for(SECOND);
    world.job().pause("", None).await.unwrap();
    world.until(49 * MINUTE + SECOND).await;
    replica.faults.forget_calls();
    world.until(HOUR - SECOND).await;
    assert_eq!(replica.faults.calls().len(), 10);
}

#[tokio::test(start_paused = true)]
async fn job_runs_with_one_warning_if_its_pauses_cannot_be_read() {
    let world = World::new();
    let guard = world.locks().lock("job/control").acquire().await.unwrap();
    guard.set_value(&guard.value().await.unwrap(), "secret", DAY).await.unwrap();
    guard.release().await.unwrap();
    let replica = world.replica().hourly(JobBuilder::accept_requests, |_, _| succeed_after(SECOND));
    world.until(2 * HOUR + MINUTE).await;
    let events = replica.events().await;
    assert!(events[0].contains("`job/control`") && events[1..] == ["succeeded"; 2], "{events:?}");
    assert!(world.job().pause("", None).await.unwrap_err().is_foreign());
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn denial_that_passes_does_not_let_a_run_through_a_pause() {
    let world = World::new();
    let replica = world.replica().working_for(SECOND);
    world.until(HOUR - SECOND).await;
    world.job().pause("", None).await.unwrap();
    // Each read of the pauses follows one of the record.
    for _ in 0..2 {
        replica.faults.next(Verb::ReadValue, 1, Fault::DelayAnswer(SECOND));
        replica.faults.next(
            Verb::ReadValue,
            1,
            Fault::Fail(Error::new(ErrorKind::Denied, "rotated")),
        );
    }
    world.until(HOUR + 5 * MINUTE).await;
    assert_eq!((world.hours(), world.status().await.paused), (vec![], 1));
}
