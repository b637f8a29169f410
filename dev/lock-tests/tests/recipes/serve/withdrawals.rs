//! Requests that wait for a busy job, and withdrawing them.

use std::time::Duration;

use lock_core::observe::RunOutcome::Succeeded;
use lock_core::{Error, ErrorKind};
use lock_memory::{Fault, Verb};
use lock_recipes::{JobBuilder, JobRun};
use serde_json::json;
use tokio::time::sleep;

use super::world::{HOUR, MINUTE, Replica, SECOND, World, date, fail, stored_key, succeed_after};

fn listener(world: &World, work: Duration) -> Replica {
    world.replica().hourly(JobBuilder::accept_requests, move |_, _| succeed_after(work))
}

#[tokio::test(start_paused = true)]
async fn request_waits_for_a_holder_that_the_record_does_not_show() {
    // Either the caller or a replica keeps the request alive.
    for is_awaited in [true, false] {
        let world = World::new();
        let first = listener(&world, SECOND);
        sleep(MINUTE).await;
        let by_hand = world.locks().lock("job").acquire().await.unwrap();
        let request = world.job().request_run().await.unwrap();
        if is_awaited {
            first.stop().await;
            tokio::time::timeout(25 * MINUTE, request.started()).await.unwrap_err();
        } else {
            sleep(25 * MINUTE).await;
            first.stop().await;
        }
        let pending = world.status().await.request.unwrap();
        assert_eq!(
            (&*pending.occurrence, pending.since),
            (request.occurrence(), date(31 * MINUTE))
        );

        let _restarted = listener(&world, SECOND);
        by_hand.release().await.unwrap();
        assert_eq!(request.finished().await.unwrap().outcome, Some(Succeeded));
        assert_eq!(world.status().await.request, None);
    }
}

#[tokio::test(start_paused = true)]
async fn schedule_does_not_overtake_a_request() {
    let world = World::new();
    let work = async |run: JobRun, _| {
        if run.is_requested() {
            return Ok(());
        }
        sleep(84 * MINUTE).await;
        Err("no paper")
    };
    let _replica = world.replica().hourly(JobBuilder::accept_requests, work);
    world.until(HOUR + MINUTE).await;
    let request = world.job().request_run().await.unwrap();
    world.until(3 * HOUR).await;
    let run = tokio::time::timeout(MINUTE, request.finished()).await.unwrap().unwrap();
    assert_eq!(run.started, Some(date(HOUR + 84 * MINUTE)));
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn withdrawn_request_never_runs_and_makes_room_for_another() {
    let world = World::new();
    let _replicas = [(); 2].map(|()| listener(&world, 5 * MINUTE));
    world.until(HOUR + MINUTE).await;
    let request = world.job().request_run().await.unwrap();
    sleep(MINUTE).await;
    let found = world.job().pending_request().await.unwrap().unwrap();
    assert!(found.withdraw().await.unwrap());
    assert!(!request.withdraw().await.unwrap());
    let error = request.started().await.unwrap_err();
    assert!(error.is_conflict() && error.to_string().contains("withdrawn"), "{error}");
    assert_eq!(world.status().await.request, None);
    sleep(20 * MINUTE).await;
    assert_eq!(world.starts().len(), 1);

    let request = world.job().request_run().await.unwrap();
    request.started().await.unwrap();
    assert!(!request.withdraw().await.unwrap());
    assert_eq!(request.finished().await.unwrap().outcome, Some(Succeeded));
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn withdrawal_that_races_with_a_replica_reports_what_happens() {
    let mut outcomes = Vec::new();
    for tenths in 0..120 {
        let world = World::new();
        let replica = world.replica_with(None);
        let replica = replica.hourly(JobBuilder::accept_requests, |_, _| succeed_after(SECOND));
        for verb in [Verb::TryAcquire, Verb::ReadValue, Verb::WriteValue] {
            replica.faults.always(verb, Fault::DelayAnswer(SECOND / 2));
        }
        sleep(20 * SECOND).await;
        let request = world.job().request_run().await.unwrap();
        sleep(tenths * SECOND / 10).await;
        let is_withdrawn = request.withdraw().await.unwrap();
        sleep(MINUTE).await;
        assert_eq!(world.starts().is_empty(), is_withdrawn, "after {tenths} tenths of a second");
        outcomes.push(is_withdrawn);
    }
    outcomes.dedup();
    assert_eq!(outcomes, [true, false]);
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn request_is_not_withdrawn_from_a_replica_that_may_not_mark_it_as_taken() {
    let world = World::new();
    let replica = listener(&world, 5 * MINUTE);
    sleep(MINUTE).await;
    replica.faults.next(Verb::WriteValue, 1, Fault::Fail(Error::new(ErrorKind::Denied, "no")));
    let request = world.job().request_run().await.unwrap();
    request.started().await.unwrap();
    assert!(stored_key(&world, "job/control").await["taken"].is_null());

    assert!(!request.withdraw().await.unwrap());
    assert_eq!(request.finished().await.unwrap().outcome, Some(Succeeded));
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn withdrawal_that_races_with_a_replica_that_may_only_read_the_request_is_kept() {
    let mut outcomes = Vec::new();
    for quarters in 0..48 {
        let world = World::new();
        let replica = world.replica_with(None);
        let replica = replica.hourly(JobBuilder::accept_requests, |_, _| succeed_after(SECOND));
        for verb in [Verb::TryAcquire, Verb::ReadValue] {
            replica.faults.always(verb, Fault::DelayAnswer(SECOND / 2));
        }
        sleep(20 * SECOND).await;
        replica.faults.next(Verb::WriteValue, 1, Fault::Fail(Error::new(ErrorKind::Denied, "no")));

        let request = world.job().request_run().await.unwrap();
        sleep(quarters * SECOND / 4).await;
        let is_withdrawn = request.withdraw().await.unwrap();
        sleep(MINUTE).await;

        let has_run = !world.starts().is_empty();
        assert!(!(is_withdrawn && has_run), "after {quarters} quarters of a second");
        assert_eq!(request.started().await.is_ok(), has_run, "after {quarters} quarters");
        outcomes.push(has_run);
    }
    outcomes.dedup();
    assert_eq!(outcomes, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn request_that_has_expired_is_not_revived_by_a_run() {
    let world = World::new();
    let first = listener(&world, SECOND);
    sleep(MINUTE).await;
    first.stop().await;
    let request = world.job().request_run().await.unwrap();
    sleep(11 * MINUTE).await;
    let _by_hand = world.locks().lock("job").acquire().await.unwrap();
    assert_eq!(request.started().await.unwrap_err().kind(), ErrorKind::TimedOut);
    // The release of 2026-12-29 would derive the expiry anew from each run.
    assert!(stored_key(&world, "job/control").await["request"].is_null());
}

/// A replica that may only read the request would carry it out when the run ends.
#[tokio::test(start_paused = true)]
async fn request_that_nobody_renews_can_be_withdrawn_for_as_long_as_the_run_lasts() {
    let world = World::new();
    let _deaf = world.replica().working_for(HOUR / 2);
    world.until(HOUR + MINUTE).await;
    drop(world.job().request_run().await.unwrap());
    sleep(20 * MINUTE).await;
    assert!(world.status().await.request.is_some());
    assert!(world.job().pending_request().await.unwrap().unwrap().withdraw().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn request_right_after_a_reset_is_carried_out() {
    let world = World::new();
    let _replica = listener(&world, SECOND);
    sleep(MINUTE + SECOND).await;
    world.job().reset().await.unwrap();
    let run = world.job().request_run().await.unwrap().finished().await.unwrap();
    assert_eq!(run.outcome, Some(Succeeded));
}

/// Other versions read these fields, so their names and meanings must never change.
#[tokio::test(start_paused = true)]
async fn stored_fields_are_stable() {
    let world = World::new();
    let _replica = world.replica().hourly(|job| job.accept_requests().attempts(1), fail);
    world.until(HOUR + MINUTE).await;
    let job = world.job();
    job.pause("repairs", None).await.unwrap();
    job.request_retry().await.unwrap().finished().await.unwrap();
    world.until(HOUR + 2 * MINUTE).await;
    let _by_hand = world.locks().lock("job").acquire().await.unwrap();
    assert!(job.request_run().await.unwrap().withdraw().await.unwrap());

    let one = 1_798_765_200_000_u64;
    let control = json!({
        "kind": "job-control",
        "format": 1,
        "pauses": [{ "reason": "repairs", "since": one + 60_000, "until": null }],
        "pauses_changed": one + 60_001,
        "request": null,
        "taken": one + 60_000,
        "withdrawn": one + 120_000,
    });
    assert_eq!(stored_key(&world, "job/control").await, control);
    let failure = json!({
        "occurrence": "2027-01-01T01:00:00Z",
        "attempt": 1,
        "runner": null,
        "started": one,
        "ended": one,
        "outcome": "failed",
        "error": null,
    });
    assert_eq!(stored_key(&world, "job").await["failures"], json!([failure]));
}
