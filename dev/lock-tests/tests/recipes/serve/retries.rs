//! Choosing the occurrence to retry, and counting a success that comes late.

use lock_core::backend::Ttl;
use lock_core::observe::RunOutcome::Succeeded;
use lock_core::{Error, ErrorKind};
use lock_recipes::{JobBuilder, JobRun, Occurrence};
use tokio::time::sleep;

use super::world::{
    HOUR, MINUTE, Replica, SECOND, World, date, fail, overwrite, stored, succeed_after,
};

const ONE: &str = "2027-01-01T01:00:00Z";
const TWO: &str = "2027-01-01T02:00:00Z";

fn once(job: JobBuilder) -> JobBuilder {
    job.accept_requests().attempts(1)
}

/// Serves a job whose scheduled attempt for 01:00 fails.
fn failing_at_one(world: &World) -> Replica {
    world.replica().hourly(once, async |run: JobRun, _| {
        if run.scheduled() == date(HOUR) && !run.is_requested() { Err("no paper") } else { Ok(()) }
    })
}

async fn run_by_hand(world: &World, name: &str, succeeds: bool) {
    let job = lock_recipes::Job::builder(&world.locks(), "job").record_runs().build().unwrap();
    let work = async |_| succeeds.then_some(()).ok_or(Error::new(ErrorKind::Invalid, "no paper"));
    assert_eq!(job.run(Occurrence::named(name), work).await.is_ok(), succeeds);
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn earlier_failure_is_retried_by_name_even_after_it_has_left_the_history() {
    for hours in [2, 40] {
        let world = World::new();
        let _replica = failing_at_one(&world);
        world.until(hours * HOUR + MINUTE).await;
        let job = world.job();
        let error = job.request_retry().await.unwrap_err();
        assert!(error.is_conflict() && error.to_string().ends_with(ONE), "{error}");
        for name in [TWO, "2027-01-01T00:00:00Z", ""] {
            assert!(job.request_retry_of(name).await.unwrap_err().is_conflict(), "{name}");
        }

        let run = job.request_retry_of(ONE).await.unwrap().finished().await.unwrap();
        assert_eq!((run.outcome, run.attempt), (Some(Succeeded), 2));
        assert_eq!(world.hours().last(), Some(&1));
        assert_eq!(world.counts().await, [hours.into(), 0, 0]);
        let error = job.request_retry_of(ONE).await.unwrap_err();
        assert!(error.to_string().contains("already succeeded"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn run_by_hand_does_not_hide_the_scheduled_failure() {
    for succeeds in [false, true] {
        let world = World::new();
        let _replica = failing_at_one(&world);
        world.until(HOUR + MINUTE).await;
        run_by_hand(&world, "by-hand", succeeds).await;
        assert_eq!(world.job().request_retry().await.unwrap().occurrence(), ONE);
    }
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn failure_that_is_made_good_by_hand_counts_as_a_success() {
    // Releases before 2026-12-30 counted a failure without listing it.
    for is_listed in [true, false] {
        let world = World::new();
        let replica = failing_at_one(&world);
        world.until(HOUR + MINUTE).await;
        replica.stop().await;
        if !is_listed {
            let mut record = stored(&world).await;
            record.as_object_mut().unwrap().remove("failures").unwrap();
            overwrite(&world, 1, &record.to_string(), Ttl::MAX).await;
        }
        run_by_hand(&world, ONE, true).await;
        assert_eq!((world.counts().await, world.status().await.overdue()), ([1, 0, 0], None));
    }
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn success_of_a_replica_that_was_cut_off_reaches_the_whole_record() {
    for (back_at, counts, deadline) in [(1, [1, 0, 0], 2), (2, [1, 1, 0], 2)] {
        let world = World::new();
        let first = world.replica().hourly(once, |_, _| succeed_after(MINUTE));
        world.until(HOUR + 59 * SECOND).await;
        first.disconnect();
        let _second = world.replica().hourly(once, fail);
        world.until(back_at * HOUR + 5 * MINUTE).await;
        assert_eq!(world.counts().await, [0, back_at.into(), 0]);

        first.faults.clear();
        sleep(MINUTE).await;
        let status = world.status().await;
        assert_eq!((world.counts().await, status.deadline), (counts, Some(date(deadline * HOUR))));
        assert_eq!(status.history.len(), usize::try_from(back_at).unwrap());
        assert_eq!(status.history.last(), status.last_success.as_ref());
    }
}

#[tokio::test(start_paused = true)]
async fn retry_of_an_earlier_occurrence_does_not_make_it_the_latest() {
    let world = World::new();
    let _replica = world.replica().hourly(once, fail);
    world.until(2 * HOUR + MINUTE).await;
    world.job().request_retry_of(ONE).await.unwrap().finished().await.unwrap();
    assert_eq!(world.job().request_retry().await.unwrap().occurrence(), TWO);
}
