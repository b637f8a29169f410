//! The job's record: its status, its format, and recovering from a bad one.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Claim, ProviderInfo, Ttl};
use lock_core::observe::RunOutcome;
use lock_core::{Error, ErrorKind, Lock, LockClient, LockProvider};
use lock_memory::MemoryProvider;
use lock_recipes::{Election, Job, JobBuilder, Occurrence, Run, Schedule};
use serde_json::json;
use tokio::time::sleep;

use super::world::{DAY, HOUR, MINUTE, SECOND, World, date, overwrite, stored, succeed_after};

#[tokio::test(start_paused = true)]
async fn status_follows_a_run_from_start_to_success_and_notices_a_crash() {
    let world = World::new();
    assert_eq!(world.job().status().await.unwrap(), None);
    let replica = world.replica().hourly(|job| job.note("web-1"), |_, _| succeed_after(MINUTE));
    world.until(HOUR + 30 * SECOND).await;
    let status = world.status().await;
    assert_eq!((status.overdue(), status.next), (None, Some(date(2 * HOUR))));
    assert_eq!(status.running.unwrap().runner.as_deref(), Some("web-1"));

    world.until(HOUR + 2 * MINUTE).await;
    let status = world.status().await;
    assert_eq!((&status.running, &status.last), (&None, &status.last_success));
    let last = status.last.unwrap();
    assert_eq!(last.occurrence.as_deref(), Some("2027-01-01T01:00:00Z"));
    assert_eq!((last.started, last.ended), (Some(date(HOUR)), Some(date(HOUR + MINUTE))));

    world.until(2 * HOUR + SECOND).await;
    replica.crash();
    world.until(2 * HOUR + 5 * MINUTE).await;
    let status = world.status().await;
    assert_eq!((status.overdue(), &status.running), (Some(5 * MINUTE), &None));
    assert_eq!(status.last.unwrap().outcome, Some(RunOutcome::Interrupted));
}

/// This pins format 1, as written by a replica that was waiting to retry.
#[tokio::test(start_paused = true)]
async fn record_of_format_1_is_continued_and_keeps_unknown_fields() {
    let hour = |hours: u64| 1_798_761_600_000 + hours * 3_600_000;
    let failed = json!({
        "occurrence": "2027-01-01T01:00:00Z", "attempt": 2, "runner": "web-1",
        "started": hour(1), "ended": hour(1), "outcome": "failed", "error": "no paper",
    });
    let before = json!({
        "kind": "job", "format": 1, "written": hour(1), "later": [1, 2],
        "schedules": [{ "schedule": "every 1h", "since": hour(0) }],
        "settled": hour(0), "next": hour(2), "failing_since": hour(0),
        "current": { "scheduled": hour(1), "attempts": 2, "retry_at": hour(1), "run": failed },
        "last": failed, "last_success": null, "succeeded": 4, "failed": 5, "missed": 6,
    });
    let world = World::starting_at(HOUR + MINUTE);
    overwrite(&world, 1, &before.to_string(), Ttl::MAX).await;
    let _replica = world.replica().hourly(|job| job.note("web-2"), |_, _| succeed_after(SECOND));
    sleep(MINUTE).await;

    let succeeded = json!({
        "occurrence": "2027-01-01T01:00:00Z", "attempt": 3, "runner": "web-2",
        "started": hour(1) + 60_000, "ended": hour(1) + 61_000, "outcome": "succeeded", "error": null,
    });
    let after = json!({
        "kind": "job", "format": 1, "written": hour(1) + 61_000, "later": [1, 2],
        "schedules": [{ "schedule": "every 1h", "since": hour(0), "late_after": hour(1) + 60_000 }],
        "settled": hour(1), "next": hour(2), "failing_since": null, "current": null,
        "last": succeeded, "last_success": succeeded, "succeeded": 5, "failed": 5, "missed": 6,
        "history": [failed, succeeded],
    });
    assert_eq!(stored(&world).await, after);
}

#[tokio::test(start_paused = true)]
async fn unreadable_value_is_rejected_without_being_shown_or_overwritten() {
    for (text, kind) in [
        ("secret", ErrorKind::Foreign),
        (r#"{"kind":"job","format":2,"x":"secret"}"#, ErrorKind::Unsupported),
        (r#"{"kind":"job","format":1,"settled":"secret"}"#, ErrorKind::Corrupt),
    ] {
        let world = World::new();
        overwrite(&world, 1, text, Ttl::MAX).await;
        let served = world.job().serve(Schedule::every(HOUR), |_| succeed_after(SECOND)).await;
        let error = served.unwrap_err();
        assert!(error.kind() == kind && !format!("{error:#?}").contains("secret"), "{error}");
        assert_eq!(world.locks().value("job").await.unwrap().bytes(), Some(text.as_bytes()));
        world.job().reset().await.unwrap();
        assert_eq!(world.counts().await, [0; 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn record_from_the_future_is_reported_and_can_be_reset() {
    let world = World::new();
    let replica = world.replica().working_for(SECOND);
    sleep(MINUTE).await;
    let mut record = stored(&world).await;
    record["settled"] = json!(1_900_000_000_000_u64);
    overwrite(&world, u64::MAX / 4, &record.to_string(), Ttl::MAX).await;
    world.until(HOUR + 5 * MINUTE).await;
    assert!(replica.events().await[0].contains("a clock is or was wrong"));

    world.until(2 * HOUR - SECOND).await;
    world.job().reset().await.unwrap();
    world.until(2 * HOUR + MINUTE).await;
    assert_eq!((world.hours(), world.counts().await), (vec![2], [1, 0, 0]));
}

#[tokio::test(start_paused = true)]
async fn reset_just_before_an_occurrence_does_not_lose_it() {
    let world = World::new();
    let _replica = world.replica().working_for(SECOND);
    world.until(HOUR - SECOND).await;
    world.job().reset().await.unwrap();
    world.until(HOUR + MINUTE).await;
    assert_eq!((world.hours(), world.counts().await), (vec![1], [1, 0, 0]));
}

#[tokio::test(start_paused = true)]
async fn live_replica_restores_a_record_that_the_store_has_lost() {
    let world = World::new();
    let _replica = world.replica().working_for(SECOND);
    world.until(2 * HOUR - SECOND).await;
    overwrite(&world, 1, "", Ttl::MIN).await;
    world.store.expire_now("job/done/2027-01-01T01:00:00Z");
    world.until(2 * HOUR + MINUTE).await;
    assert_eq!((world.hours(), world.counts().await), (vec![1, 2], [2, 0, 0]));
}

#[tokio::test(start_paused = true)]
async fn record_survives_work_that_overwrites_it() {
    let world = World::new();
    let work = async |run: lock_recipes::JobRun, _| {
        let seen = run.lease().value().await.unwrap();
        run.lease().set_value(&seen, "page 12", DAY).await.unwrap();
        Ok(())
    };
    let _replica = world.replica().hourly(|job| job, work);
    world.until(2 * HOUR + MINUTE).await;
    assert_eq!(world.counts().await, [2, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn record_of_a_rare_job_is_refreshed_before_it_expires() {
    let world = World::new();
    let serve_briefly = async || {
        let replica = world.replica();
        replica.serve(replica.builder("job"), Schedule::every(9_000 * DAY), |_| succeed_after(DAY));
        sleep(MINUTE).await;
        replica.stop().await;
        sleep(300 * DAY).await;
    };
    serve_briefly().await;
    serve_briefly().await;
    assert!(world.job().status().await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn runs_outside_serve_report_events_and_are_recorded_on_request() {
    let world = World::new();
    let ok = async |_| Ok::<_, Error>(());
    let replica = world.replica();
    let job = replica.builder("job").build().unwrap();
    assert_eq!(job.run(Occurrence::named("1"), ok).await.unwrap(), Run::Done(()));
    assert_eq!(job.status().await.unwrap(), None);

    let job = replica.builder("job").record_runs().build().unwrap();
    assert_ne!(job.run(Occurrence::named("1"), ok).await.unwrap(), Run::Done(()));
    assert_eq!(job.run(Occurrence::named("2"), ok).await.unwrap(), Run::Done(()));
    let fail = async |_| Err::<(), _>(Error::new(ErrorKind::Invalid, "no paper"));
    job.run_now(fail).await.unwrap_err();
    let status = world.status().await;
    assert_eq!(status.last_success.unwrap().occurrence.as_deref(), Some("2"));
    assert_eq!(status.last.unwrap().outcome, Some(RunOutcome::Failed));
    assert_eq!(replica.events().await, ["succeeded", "skipped", "succeeded", "failed"]);
}

#[tokio::test(start_paused = true)]
async fn candidate_reports_its_role() {
    let replica = World::new().replica();
    let candidate = Election::new(&replica.locks, "leader").candidate("a").unwrap();
    candidate.run(async |_| sleep(MINUTE).await).await.unwrap();
    assert_eq!(replica.events().await, ["standby", "leader", "stopped"]);
}

/// A wrapper written before fenced values existed.
#[derive(Debug)]
struct WithoutValues(MemoryProvider);

impl LockProvider for WithoutValues {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }
}

#[tokio::test(start_paused = true)]
async fn store_without_values_keeps_run_and_rejects_the_rest_at_the_start() {
    let builder = Job::builder(&LockClient::new(WithoutValues(MemoryProvider::new())), "job");
    let job = builder.clone().build().unwrap();
    let run = job.run(Occurrence::named("1"), async |_| Ok::<_, Error>(())).await;
    assert_eq!(run.unwrap(), Run::Done(()));
    let served = job.serve(Schedule::every(HOUR), |_| succeed_after(SECOND)).await;
    for error in [served.unwrap_err(), builder.attempts(1).build().unwrap_err()] {
        assert!(error.is_unsupported() && error.to_string().contains("`values`"), "{error}");
    }
}

#[test]
fn settings_that_could_never_work_are_rejected() {
    type Settings = fn(JobBuilder) -> JobBuilder;
    let cases: [(Settings, &str); 5] = [
        (|job| job.attempts(0), "attempts"),
        (|job| job.backoff(Duration::ZERO, MINUTE), "backoff"),
        (|job| job.backoff(SECOND, Duration::MAX), "backoff"),
        (|job| job.start_within(Duration::ZERO), "start_within"),
        (|job| job.start_within(DAY), "remember"),
    ];
    for (settings, named) in cases {
        let builder = Job::builder(&LockClient::new(MemoryProvider::new()), "job");
        let error = settings(builder).build().unwrap_err();
        assert!(error.is_invalid() && error.to_string().contains(named), "{error}");
    }
}

/// Released programs may rely on these traits, whichever features are enabled.
const _: fn() = || {
    fn has_auto_traits<T: Send + Sync + std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    has_auto_traits::<(Schedule, Occurrence)>();
};

/// Unoptimized code copies a future at each level that wraps it, which can overflow the stack.
#[tokio::test(start_paused = true)]
async fn future_of_serve_is_small() {
    let job = World::new().job();
    let serve = job.serve(lock_recipes::Schedule::every(HOUR), async |_| std::io::Result::Ok(()));
    assert!(size_of_val(&serve) <= 16 * 1024, "{} bytes", size_of_val(&serve));
}
