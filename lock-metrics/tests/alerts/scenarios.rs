//! Alerts on the series of real clients and recipes.

use std::time::Duration;

use lock_core::{CancellationToken, Error, ErrorKind, LockClient, Result};
use lock_memory::{Fault, Verb};
use lock_recipes::{Job, Occurrence, Once, Schedule};
use tokio::time::sleep;

use crate::promtool::{Series, assert_alerts};
use crate::service::{MINUTE, SECOND, Service, after};

async fn work_for(time: Duration) -> Result<()> {
    after(time, async { Ok(()) }).await
}

/// Sums the last samples of the series whose name contains each of `parts`.
fn last(series: &Series, parts: &[&str]) -> f64 {
    let found = series.iter().filter(|(name, _)| parts.iter().all(|part| name.contains(part)));
    found.map(|(_, values)| values.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

#[tokio::test(start_paused = true)]
async fn healthy_recipes_raise_no_alert() {
    for replicas in [1, 3] {
        let service = Service::new(replicas);
        service.serve(8 * MINUTE, 0);
        service.elect(&CancellationToken::new());
        service.on_each_replica(async |locks| {
            let job = Job::builder(&locks, "export").at_least(3 * MINUTE).build().unwrap();
            for run in 0..20 {
                let occurrence = Occurrence::named(run.to_string());
                let _ = job.run(occurrence, |_| work_for(2 * MINUTE)).await.unwrap();
            }
        });
        service.on_each_replica(async |locks| {
            let once = Once::new(&locks, "payment", 60 * MINUTE).unwrap();
            let payments = once.with_responses().await.unwrap().wait_at_most(MINUTE);
            for key in 0..10 {
                let request = payments.request(key.to_string()).unscoped();
                let _ = after(5 * MINUTE, request.run_json(|_| work_for(SECOND))).await.unwrap();
            }
        });
        let series = service.scrape().await;
        assert_eq!(last(&series, &["lock_job_runs_total", "report", "succeeded"]), 5.0);
        assert_eq!(last(&series, &["lock_job_runs_total", "export", "succeeded"]), 20.0);
        assert_eq!(last(&series, &["lock_once_requests_total", "succeeded"]), 10.0);
        assert_eq!(last(&series, &["lock_election_leader"]), 1.0);
        assert_alerts(&series, &[], &[]);
    }
}

#[tokio::test(start_paused = true)]
async fn deliberate_shutdown_of_an_election_raises_no_alert() {
    let service = Service::new(3);
    let stop = CancellationToken::new();
    service.elect(&stop);
    tokio::spawn(after(10 * MINUTE, async move { stop.cancel() }));
    let series = service.scrape().await;
    assert_eq!(last(&series, &["lock_election_terms_total"]), 1.0);
    assert_alerts(&series, &[], &[]);
}

#[tokio::test(start_paused = true)]
async fn election_that_never_had_a_leader_alerts() {
    let service = Service::new(2);
    let other = LockClient::new(service.store.clone());
    let _held = other.lock("outbox").acquire().await.unwrap();
    service.elect(&CancellationToken::new());
    assert_alerts(&service.scrape().await, &["LockNoLeader"], &["LockNoLeader"]);
}

#[tokio::test(start_paused = true)]
async fn job_that_never_succeeded_is_overdue_until_it_does() {
    let service = Service::new(3);
    service.serve(SECOND, u32::MAX);
    let both = ["LockJobFails", "LockJobOverdue"];
    assert_alerts(&service.scrape().await, &both, &both);

    let service = Service::new(1);
    service.serve(SECOND, 3);
    assert_alerts(&service.scrape().await, &both, &[]);
}

#[tokio::test(start_paused = true)]
async fn pause_ends_the_alert_for_a_job_that_fails_or_hangs() {
    let failing = ["LockJobFails", "LockJobOverdue"];
    for (takes, failures, ever) in
        [(SECOND, u32::MAX, &failing[..]), (100 * MINUTE, 0, &failing[1..])]
    {
        let service = Service::new(2);
        service.serve(takes, failures);
        let job = Job::builder(&LockClient::new(service.store.clone()), "report").build().unwrap();
        tokio::spawn(after(25 * MINUTE, async move { job.pause("repairs", None).await.unwrap() }));
        let series = service.scrape().await;
        assert!(last(&series, &["lock_job_paused{"]) >= 1.0);
        let skipped = last(&series, &["lock_job_paused_occurrences_total"]);
        assert_eq!(skipped >= 3.0, failures > 0, "{skipped}");
        assert_alerts(&series, ever, &[]);
    }
}

#[tokio::test(start_paused = true)]
async fn retry_that_hangs_during_a_pause_does_not_silence_the_alert_after_it() {
    for replicas in [1, 3] {
        let service = Service::new(replicas);
        service.on_each_replica(|locks| async move {
            let job = Job::builder(&locks, "report").attempts(1).accept_requests().build()?;
            let work = async |run: lock_recipes::JobRun| {
                if run.is_requested() {
                    std::future::pending().await
                } else {
                    Err::<(), _>("no data")
                }
            };
            job.serve(Schedule::every(10 * MINUTE), work).await
        });
        let job = Job::builder(&LockClient::new(service.store.clone()), "report").build().unwrap();
        tokio::spawn(after(11 * MINUTE, async move {
            job.pause("repairs", None).await.unwrap();
            job.request_retry().await.unwrap().started().await.unwrap();
            after(20 * MINUTE, job.resume()).await.unwrap();
        }));
        let series = service.scrape().await;
        assert_eq!(last(&series, &["lock_job_paused{"]), 0.0);
        assert_alerts(&series, &["LockJobFails", "LockJobOverdue"], &["LockJobOverdue"]);
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_hangs_is_overdue() {
    let service = Service::new(2);
    service.serve(100 * MINUTE, 0);
    assert_alerts(&service.scrape().await, &["LockJobOverdue"], &["LockJobOverdue"]);
}

#[tokio::test(start_paused = true)]
async fn failure_that_is_a_recipes_first_event_alerts() {
    let service = Service::new(1);
    let locks = service.replicas[0].clone();
    let faults = service.faults.clone();
    tokio::spawn(after(20 * MINUTE, async move {
        let job = Job::builder(&locks, "report").build().unwrap();
        job.run_now(async |_| std::fs::read("")).await.unwrap_err();
        let work = async |_| {
            let full = Error::new(ErrorKind::Misconfigured, "injected");
            faults.next(Verb::TryAcquire, 1, Fault::Fail(full));
            work_for(SECOND).await
        };
        Once::new(&locks, "payment", MINUTE).unwrap().run("7", work).await.unwrap_err();
    }));
    assert_alerts(&service.scrape().await, &["LockJobFails", "LockOnceMayRepeat"], &[]);
}

#[tokio::test(start_paused = true)]
async fn outage_alerts_until_it_ends() {
    let service = Service::new(2);
    service.serve(SECOND, 0);
    service.elect(&CancellationToken::new());
    service.on_each_replica(async |locks| {
        let long = locks.lock("long").shared().ttl(40 * MINUTE).renew_every(MINUTE / 2);
        let _long = long.acquire().await.unwrap();
        locks.lock("short").shared().run(|_| sleep(5 * MINUTE + SECOND)).await.unwrap();
        sleep(60 * MINUTE).await;
    });
    service.fail(ErrorKind::Unavailable, 5, 25);
    let alerts = [
        "LockJobMissed",
        "LockJobOverdue",
        "LockLost",
        "LockNoLeader",
        "LockReleasesFail",
        "LockRenewalsFail",
        "LockStoreFails",
    ];
    assert_alerts(&service.scrape().await, &alerts, &[]);
}

#[tokio::test(start_paused = true)]
async fn denied_requests_alert_even_if_they_are_rare() {
    for pause in [10 * SECOND, 10 * MINUTE] {
        let service = Service::new(1);
        service.fail(ErrorKind::Denied, 0, 90);
        service.on_each_replica(|locks| async move {
            for _ in 0..400 {
                after(pause, locks.lock("invoice").try_acquire()).await.unwrap_err();
            }
        });
        assert_alerts(&service.scrape().await, &["LockStoreFails"], &["LockStoreFails"]);
    }
}

#[tokio::test(start_paused = true)]
async fn stuck_lock_alerts_while_its_waiters_still_wait() {
    let service = Service::new(1);
    let _held = service.replicas[0].lock("invoice").acquire().await.unwrap();
    service.on_each_replica(|locks| locks.lock("invoice").wait_forever().acquire());
    let stuck = ["LockWaitersAreStuck"];
    assert_alerts(&service.scrape().await, &stuck, &stuck);
}
