//! Telling the tasks of a leader or a served job that their work has failed.

use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use lock_core::{Error, ErrorKind, LockClient, Result};
use lock_memory::MemoryProvider;
use lock_recipes::{Election, Job, JobRun, Schedule, Term};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const CLEAN_UP: Duration = Duration::from_secs(40);
const HOUR: Duration = Duration::from_hours(1);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Exit {
    Ok,
    Err,
    Panic,
    Never,
}

async fn end(exit: Exit) -> Result<()> {
    match exit {
        Exit::Ok => Ok(()),
        Exit::Err => Err(Error::new(ErrorKind::Foreign, "the work fails")),
        Exit::Panic => panic!("the work panics"),
        Exit::Never => pending().await,
    }
}

/// Covers L4.
#[tokio::test(start_paused = true)]
async fn leader_steps_down_after_its_task_unless_the_work_succeeds() {
    for exit in [Exit::Err, Exit::Panic, Exit::Never, Exit::Ok] {
        let locks = LockClient::new(MemoryProvider::new());
        let candidate = Election::new(&locks, "leader").candidate("host").unwrap();
        let began = Instant::now();
        let leading = tokio::spawn(candidate.lead(async move |term: Term| {
            term.clone().spawn(async move {
                term.over().await;
                assert!(term.is_over() && term.is_held());
                sleep(CLEAN_UP).await;
            });
            end(exit).await
        }));
        sleep(SECOND).await;
        if exit == Exit::Never {
            leading.abort();
        }

        let next = locks.lock("leader").wait_at_most(HOUR).acquire().await;
        assert!(!candidate.stop_token().is_cancelled(), "{exit:?}");
        if exit == Exit::Ok {
            assert!(next.is_err() && candidate.is_leader());
            continue;
        }
        assert!(next.is_ok(), "{exit:?}");
        assert!((CLEAN_UP..=CLEAN_UP + SECOND).contains(&began.elapsed()), "{exit:?}");
        match leading.await {
            Ok(result) => assert_eq!(result.unwrap_err().kind(), ErrorKind::Foreign),
            Err(error) => assert_eq!(error.is_panic(), exit == Exit::Panic),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failure_does_not_end_the_candidates_next_term() {
    let locks = LockClient::new(MemoryProvider::new());
    let candidate = Election::new(&locks, "leader").candidate("host").unwrap();
    candidate.lead(async |_| end(Exit::Err).await).await.unwrap_err();
    assert_eq!(candidate.run(async |term| term.is_over()).await.unwrap(), Some(false));
}

/// Covers J6.
#[tokio::test(start_paused = true)]
async fn served_job_is_retried_after_its_task_if_the_work_fails() {
    for (exit, attempts) in [(Exit::Err, 3), (Exit::Panic, 3), (Exit::Ok, 1)] {
        let locks = LockClient::new(MemoryProvider::new());
        let job = Job::builder(&locks, "job").build().unwrap();
        let starts = Mutex::new(Vec::new());
        let work = |run: JobRun| {
            assert!(!run.is_stopping());
            starts.lock().unwrap().push(Instant::now());
            run.lease().clone().spawn(async move {
                run.stopping().await;
                assert!(run.is_stopping() && run.lease().is_held());
                sleep(CLEAN_UP).await;
            });
            end(exit)
        };

        // The first occurrence is followed by ten minutes without another.
        let first = async {
            while starts.lock().unwrap().is_empty() {
                sleep(SECOND).await;
            }
            sleep(HOUR / 6).await;
            job.status().await.unwrap().unwrap()
        };
        let status = tokio::select! {
            ended = timeout(2 * HOUR, job.serve(Schedule::every(HOUR), work)) => panic!("{ended:?}"),
            status = first => status,
        };

        let starts = starts.into_inner().unwrap();
        assert_eq!(starts.len(), attempts, "{exit:?}");
        assert!(starts.windows(2).all(|pair| pair[1] - pair[0] >= CLEAN_UP), "{exit:?}");
        assert_eq!((status.succeeded, status.failed), (0, u64::from(exit != Exit::Ok)), "{exit:?}");
    }
}
