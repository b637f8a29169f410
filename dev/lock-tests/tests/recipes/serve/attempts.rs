//! Failures, crashes, outages and shutdowns during an attempt.

use std::assert_matches;
use std::time::Duration;

use lock_core::ErrorKind;
use lock_core::observe::RunOutcome;
use lock_memory::{Fault, Verb};
use lock_recipes::{JobBuilder, JobRun, Schedule};
use tokio::time::sleep;

use super::world::{DAY, HOUR, MINUTE, Replica, SECOND, World, crash, fail, succeed_after};

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn failing_work_runs_three_times_with_backoff_on_fifty_replicas() {
    let world = World::new();
    let _replicas = [(); 50].map(|()| world.replica_with(None).hourly(|job| job, fail));
    world.until(HOUR + 30 * MINUTE).await;
    assert_eq!(world.starts(), [0, 10, 30].map(|seconds| (1, HOUR + seconds * SECOND)));
    let status = world.status().await;
    assert_eq!((status.failed, status.overdue()), (1, Some(30 * MINUTE)));
    let last = status.last.unwrap();
    assert_eq!((last.attempt, last.outcome), (3, Some(RunOutcome::Failed)));
    assert_eq!(last.error.as_deref(), Some("no paper"));
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn crashes_count_as_attempts() {
    for limit in [1, 3] {
        let world = World::new();
        let _replicas = [(); 5].map(|()| world.replica().hourly(|job| job.attempts(limit), crash));
        world.until(HOUR + 30 * MINUTE).await;
        assert_eq!(world.hours(), vec![1; limit as usize]);
        assert_eq!(world.counts().await, [0, 1, 0]);
    }
}

/// Covers J3, J6.
#[tokio::test(start_paused = true)]
async fn panics_and_timeouts_are_retried_like_errors() {
    let world = World::new();
    let work = async |run: JobRun, _| {
        assert_ne!(run.attempt(), 1, "the first attempt panics");
        succeed_after(if run.attempt() == 2 { DAY } else { SECOND }).await
    };
    let replica = world.replica().hourly(|job| job.at_most(MINUTE), work);
    world.until(HOUR + 5 * SECOND).await;
    let error = world.status().await.last.unwrap().error.unwrap();
    assert!(error.contains("panicked") && error.contains("the first attempt panics"), "{error}");
    world.until(HOUR + 30 * MINUTE).await;
    assert_eq!(replica.events().await, ["failed", "failed", "succeeded"]);
    assert_eq!(world.status().await.overdue(), None);
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn next_occurrence_ends_the_retries_of_the_previous_one() {
    let world = World::new();
    let backoff = 25 * MINUTE;
    let replica = world.replica().hourly(|job| job.attempts(9).backoff(backoff, backoff), fail);
    world.until(2 * HOUR + MINUTE).await;
    assert_eq!(world.starts().last(), Some(&(2, 2 * HOUR)));
    assert_eq!(replica.events().await, ["failed", "failed", "failed", "gave_up", "failed"]);
}

/// Covers J1, J4.
#[tokio::test(start_paused = true)]
async fn work_that_finishes_during_an_outage_is_not_repeated() {
    for outage in [35 * SECOND, 20 * MINUTE] {
        let world = World::new();
        let replicas = [(); 3].map(|()| world.replica().working_for(MINUTE));
        world.until(HOUR + 59 * SECOND).await;
        replicas.iter().for_each(Replica::disconnect);
        sleep(outage).await;
        // The replica that did the work is the last to reconnect.
        let did_work = |one: &&Replica| one.faults.count(Verb::Renew) > 0;
        replicas.iter().filter(|one| !did_work(one)).for_each(|one| one.faults.clear());
        sleep(6 * SECOND).await;
        replicas.iter().for_each(|one| one.faults.clear());
        sleep(5 * MINUTE).await;
        assert_eq!((world.hours(), world.counts().await), (vec![1], [1, 0, 0]));
    }
}

#[tokio::test(start_paused = true)]
async fn outage_while_recording_a_success_is_reported_promptly() {
    for verb in [Verb::TryAcquire, Verb::WriteValue] {
        let world = World::new();
        let replica = world.replica().working_for(10 * SECOND);
        world.until(HOUR + SECOND).await;
        replica.faults.always(verb, Fault::unavailable());
        world.until(HOUR + 20 * SECOND).await;
        let events = replica.events().await;
        assert_matches!(&events[..], [one] if one.starts_with("retrying"));
    }
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn crash_between_the_marker_and_the_record_repeats_nothing() {
    let world = World::new();
    let work = async |_, replica: Replica| {
        replica.faults.always(Verb::WriteValue, Fault::unavailable());
        Ok(())
    };
    let first = world.replica().hourly(|job| job, work);
    world.until(HOUR + SECOND).await;
    first.crash();
    let _second = world.replica().working_for(SECOND);
    sleep(5 * MINUTE).await;
    assert_eq!((world.hours(), world.counts().await), (vec![1], [1, 0, 0]));
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn lost_response_to_a_write_costs_no_attempt() {
    let world = World::new();
    let replica = world.replica().hourly(|job| job.attempts(1), |_, _| succeed_after(SECOND));
    sleep(MINUTE).await;
    replica.faults.always(Verb::WriteValue, Fault::LoseAnswer);
    world.until(HOUR + 5 * MINUTE).await;
    assert_eq!((world.starts(), world.counts().await), (vec![(1, HOUR)], [1, 0, 0]));
}

#[tokio::test(start_paused = true)]
async fn shutdown_lets_the_work_finish_within_its_grace_period() {
    let world = World::new();
    let replica = world.replica().working_for(15 * SECOND);
    world.until(HOUR + SECOND).await;
    replica.stop().await;
    assert_eq!((world.now(), world.counts().await), (HOUR + 15 * SECOND, [1, 0, 0]));
    assert!(world.locks().inspect("job").await.unwrap().is_free());
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn work_stopped_by_a_shutdown_is_repeated_unless_it_must_run_at_most_once() {
    for (limit, hours, counts) in [(1, vec![1], [0, 1, 0]), (2, vec![1, 1], [1, 0, 0])] {
        let world = World::new();
        let work = async |run: JobRun, _| {
            run.stopping().await;
            Err("stopped")
        };
        let first = world.replica().hourly(|job| job.attempts(limit), work);
        world.until(HOUR + SECOND).await;
        first.faults.next(Verb::WriteValue, 1, Fault::unavailable());
        first.stop().await;
        assert!(world.now() < HOUR + 2 * SECOND);
        let _second = world.replica().working_for(Duration::ZERO);
        sleep(SECOND).await;
        assert_eq!((world.hours(), world.counts().await), (hours, counts));
    }
}

/// Covers J4.
#[tokio::test(start_paused = true)]
async fn shutdown_during_an_outage_is_prompt_and_reports_unrecorded_work() {
    let world = World::new();
    let replica = world.replica().working_for(10 * SECOND);
    world.until(HOUR + SECOND).await;
    replica.disconnect();
    replica.stop().await;
    assert!(replica.events().await.contains(&"unrecorded".into()));
}

#[tokio::test(start_paused = true)]
async fn rejected_login_is_fatal_only_at_the_start() {
    let world = World::new();
    let replica = world.replica().working_for(SECOND);
    sleep(MINUTE).await;
    replica.fail_with(ErrorKind::Denied);
    let job = replica.builder("other").build().unwrap();
    let served = job.serve(Schedule::every(HOUR), |_| succeed_after(SECOND)).await;
    assert!(served.unwrap_err().is_denied());

    world.until(HOUR + 20 * MINUTE).await;
    replica.faults.clear();
    sleep(MINUTE).await;
    assert_eq!(world.hours(), [1]);
    let reports = replica.events().await.len();
    assert!((40..=51).contains(&reports), "{reports} reports in 49 minutes");
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn work_that_shuts_its_replica_down_is_not_repeated_forever() {
    let world = World::new();
    let work = async |_, replica: Replica| {
        replica.shutdown.cancel();
        Err("fatal")
    };
    let _replicas = [(); 20].map(|()| world.replica_with(None).hourly(|job| job, work));
    world.until(HOUR + 30 * MINUTE).await;
    assert_eq!((world.hours().len(), world.counts().await), (13, [0, 1, 0]));
    assert!(world.status().await.last.unwrap().error.unwrap().ends_with("fatal"));
}

#[tokio::test(start_paused = true)]
async fn replica_that_cannot_write_the_record_says_so_and_makes_way() {
    let world = World::new();
    let [broken, healthy] = [(); 2].map(|()| world.replica().working_for(SECOND));
    sleep(MINUTE).await;
    broken.faults.always(Verb::WriteValue, Fault::unavailable());
    healthy.set_skew(-1); // so that the other one gets the lock first
    world.until(HOUR + 20 * MINUTE).await;
    assert_eq!(world.counts().await, [1, 0, 0]);
    assert!(broken.events().await[0].starts_with("retrying: write value"));
}

#[tokio::test(start_paused = true)]
async fn late_success_is_not_counted_as_failed_when_the_next_occurrence_is_due() {
    let world = World::new();
    let slow = world.replica().working_for(MINUTE);
    world.until(HOUR + 59 * SECOND).await;
    slow.disconnect();
    world.until(2 * HOUR + MINUTE).await;
    let _other = world.replica().working_for(SECOND);
    sleep(2 * SECOND).await;
    slow.faults.clear();
    sleep(5 * MINUTE).await;
    assert_eq!((world.hours(), world.counts().await), (vec![1, 2], [2, 0, 0]));
}

/// By then, a replica that uses `Job::run` may have done the work, and its marker may have expired.
///
/// Covers J1.
#[tokio::test(start_paused = true)]
async fn retry_is_given_up_once_the_occurrence_may_have_been_forgotten() {
    let world = World::new();
    let settings = |job: JobBuilder| job.remember(20 * MINUTE);
    let _first = world.replica().hourly(settings, crash);
    world.until(HOUR + 19 * MINUTE).await;
    let _second = world.replica().hourly(settings, |_, _| succeed_after(SECOND));
    sleep(10 * MINUTE).await;
    assert_eq!((world.hours(), world.counts().await), (vec![1], [0, 1, 0]));
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn broken_replicas_leave_the_retries_to_a_healthy_one_that_is_further_away() {
    let world = World::new();
    let _broken = [(); 2].map(|()| world.replica().hourly(|job| job, fail));
    let healthy = world.replica().working_for(SECOND);
    healthy.faults.always(Verb::ReadValue, Fault::DelayAnswer(SECOND / 10));
    world.until(10 * HOUR + 30 * MINUTE).await;
    assert_eq!(world.counts().await, [10, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn lone_replica_loses_no_retry_by_waiting_for_others() {
    let world = World::new();
    let backoff = HOUR - SECOND;
    let _replica = world.replica().hourly(|job| job.backoff(backoff, backoff), fail);
    world.until(2 * HOUR + MINUTE).await;
    assert_eq!(world.hours(), [1, 1, 2]);
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn crash_does_not_hold_up_later_occurrences_for_a_whole_backoff() {
    let world = World::new();
    let settings = |job: JobBuilder| job.backoff(5 * HOUR, 5 * HOUR);
    let _first = world.replica().hourly(settings, crash);
    world.until(HOUR + SECOND).await;
    let _second = world.replica().hourly(settings, |_, _| succeed_after(SECOND));
    world.until(4 * HOUR + MINUTE).await;
    assert_eq!(world.counts().await, [3, 1, 0]);
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn backoff_may_be_longer_than_a_success_is_remembered() {
    let world = World::new();
    let replica = world.replica();
    let job = replica.builder("job").backoff(DAY, 2 * DAY);
    replica.serve(job, Schedule::every(7 * DAY), async |run| {
        if run.attempt() < 3 { Err("no paper") } else { Ok(()) }
    });
    world.until(10 * DAY).await; // 1 January 2027 is a Friday
    assert_eq!(world.counts().await, [1, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn history_keeps_the_last_attempts_within_a_bounded_size() {
    let world = World::new();
    let error: &str = "\u{1}".repeat(5_000).leak();
    let note = "\u{1}".repeat(1_000);
    let _replica =
        world.replica().hourly(|job| job.note(note), move |_, _| async move { Err(error) });
    world.until(10 * HOUR + 30 * MINUTE).await;
    let status = world.status().await;
    assert_eq!(status.failed, 10);
    assert!((10..=20).contains(&status.history.len()), "{}", status.history.len());

    let _healthy = world.replica().working_for(SECOND);
    world.until(40 * HOUR + 30 * MINUTE).await;
    let status = world.status().await;
    assert_eq!((status.history.len(), status.history.first()), (20, status.last.as_ref()));
    assert!(status.history.is_sorted_by(|later, earlier| later.started > earlier.started));
}
