//! The warning about tasks that keep a lock after its work has ended.

use std::task::Poll;
use std::time::Duration;

use lock_core::LockClient;
use lock_memory::MemoryProvider;
use lock_recipes::{Job, Schedule};
use tracing::Level;

use crate::Log;

#[derive(PartialEq)]
enum Work {
    /// After a minute.
    IsDropped,
    AwaitsTask,
}

/// Runs work that spawns a task for `time`, and returns the warnings of the next hour.
fn warnings_after_work_leaves_a_task(time: Duration, work: Work) -> Vec<String> {
    let is_interrupted = work == Work::IsDropped;
    let log = Log::default();
    log.capture(Level::WARN, true, async {
        let client = LockClient::new(MemoryProvider::new());
        let run = client.lock("nightly").ttl(Duration::from_secs(30)).run(async |lease| {
            let task = lease.spawn(tokio::time::sleep(time));
            tokio::time::sleep(Duration::from_secs(100)).await;
            task.await
        });
        let limit = Duration::from_secs(if is_interrupted { 60 } else { 3600 });
        assert_eq!(tokio::time::timeout(limit, run).await.is_err(), is_interrupted);
        tokio::time::sleep(Duration::from_hours(1)).await;
    });
    log.text().lines().map(str::to_owned).collect()
}

/// Covers G5.
#[test]
fn warns_once_if_tasks_keep_a_lock_for_a_ttl_after_its_work() {
    let seconds = Duration::from_secs;
    let warnings = |time| warnings_after_work_leaves_a_task(seconds(time), Work::IsDropped);
    for time in [60 + 45, 3000] {
        let [warning] = &warnings(time)[..] else { panic!("{:?}", warnings(time)) };
        assert!(warning.contains("`Lease::spawn`") && warning.contains("nightly"), "{warning}");
    }

    assert_eq!(warnings(60 + 29), [""; 0]);
    assert_eq!(warnings_after_work_leaves_a_task(seconds(3000), Work::AwaitsTask), [""; 0]);
}

/// Covers G5.
#[test]
fn warns_if_a_task_keeps_a_served_job_locked_after_a_panic() {
    let log = Log::default();
    log.capture(Level::WARN, true, async {
        let client = LockClient::new(MemoryProvider::new());
        let job = Job::builder(&client, "nightly").build().unwrap();
        let mut runs = 0;
        let serving = job.serve(Schedule::every(Duration::from_secs(60)), |run| {
            runs += 1;
            let lease = run.lease().clone();
            run.lease().spawn(async move {
                while lease.is_held() {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            });
            std::future::poll_fn(|_| -> Poll<Result<(), String>> { panic!("the work has a bug") })
        });
        tokio::time::timeout(Duration::from_secs(600), serving).await.unwrap_err();
        assert_eq!(runs, 1);
    });
    assert_eq!(log.text().matches("`Lease::spawn`").count(), 1, "{}", log.text());
}

/// Covers G5.
#[test]
fn warns_once_if_work_that_has_returned_waits_for_a_task_for_a_ttl() {
    for (task, warnings) in [(29, 0), (45, 1), (3000, 1)] {
        let log = Log::default();
        log.capture(Level::WARN, true, async {
            let client = LockClient::new(MemoryProvider::new());
            let task = tokio::time::sleep(Duration::from_secs(task));
            let run = client.lock("nightly").run(async |lease| drop(lease.spawn(task)));
            let _ = tokio::time::timeout(Duration::from_secs(100), run).await;
            tokio::time::sleep(Duration::from_hours(1)).await;
        });
        assert_eq!(log.text().matches("`Lease::spawn`").count(), warnings, "{}", log.text());
    }
}
