//! Tasks from `Lease::spawn`, in a job whose work is dropped or panics.

use std::assert_matches;
use std::future::pending;
use std::time::Duration;

use lock_core::loss::Loss;
use lock_core::{CancellationToken, Error, ErrorKind, Lease, LockClient, Result};
use lock_memory::MemoryProvider;
use lock_recipes::{Job, Occurrence, Schedule};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(12);
const TASK: Duration = Duration::from_secs(100);

#[derive(Clone, Copy, Debug)]
enum Call {
    Run,
    RunNow,
    Serve,
}

/// How the work ends, apart from `at_most`.
#[derive(Clone, Copy, Debug)]
enum Exit {
    Never,
    Shutdown,
    Panic,
    /// The call is dropped.
    Abort,
    /// The work returns an error when it is told to stop.
    Return,
}

/// A run whose work has just spawned its task.
struct Started {
    locks: LockClient,
    lease: Lease,
    at: Instant,
    _call: JoinHandle<()>,
}

impl Started {
    async fn new(call: Call, exit: Exit, at_most: Option<Duration>) -> Self {
        let locks = LockClient::new(MemoryProvider::new());
        let shutdown = CancellationToken::new();
        let job = Job::builder(&locks, "job").ttl(TTL).attempts(1);
        let job = at_most.into_iter().fold(job, lock_recipes::JobBuilder::at_most);
        let job = job.cancelled_by(shutdown.clone(), 5 * SECOND).build().unwrap();

        let (started, mut leases) = unbounded_channel();
        let stop = shutdown.clone();
        let work = move |lease: Lease| {
            lease.spawn(sleep(TASK));
            started.send(lease).unwrap();
            end_work(exit, stop.clone())
        };
        let call = tokio::spawn(async move {
            let _ = match call {
                Call::Run => job.run(Occurrence::named("1"), work).await.map(drop),
                Call::RunNow => job.run_now(work).await.map(drop),
                Call::Serve => {
                    let daily = Schedule::every(86_400 * SECOND);
                    job.serve(daily, |run| work(run.lease().clone())).await
                }
            };
        });

        let lease = leases.recv().await.unwrap();
        match exit {
            Exit::Shutdown | Exit::Return => shutdown.cancel(),
            Exit::Abort => call.abort(),
            Exit::Never | Exit::Panic => {}
        }
        Self { locks, lease, at: Instant::now(), _call: call }
    }

    /// Returns how long after the start another owner gets the job's lock.
    async fn next_run(&self) -> Duration {
        self.locks.lock("job").wait_at_most(2 * TASK).acquire().await.unwrap().forget();
        self.at.elapsed()
    }
}

async fn end_work(exit: Exit, stop: CancellationToken) -> Result<()> {
    match exit {
        Exit::Panic => panic!("the work panics"),
        Exit::Return => stop.cancelled().await,
        Exit::Never | Exit::Shutdown | Exit::Abort => pending().await,
    }
    Err(Error::new(ErrorKind::Cancelled, "the work has stopped"))
}

const CALLS: [Call; 3] = [Call::Run, Call::RunNow, Call::Serve];

/// Covers G5, J3.
#[tokio::test(start_paused = true)]
async fn interrupted_work_keeps_its_lock_until_its_task_ends() {
    for call in CALLS {
        for exit in [Exit::Shutdown, Exit::Panic, Exit::Abort, Exit::Return] {
            let run = Started::new(call, exit, None).await;
            sleep(10 * SECOND).await;

            assert!(timeout(TASK / 2, run.locks.drain()).await.is_err(), "{call:?}, {exit:?}");
            assert!(run.lease.is_held(), "{call:?}, {exit:?}");
            assert_eq!(run.next_run().await, TASK, "{call:?}, {exit:?}");
        }
    }
}

/// Covers J3.
#[tokio::test(start_paused = true)]
async fn task_that_outlasts_at_most_loses_the_lock_before_the_next_run() {
    let at_most = 30 * SECOND;
    for call in CALLS {
        for exit in [Exit::Never, Exit::Shutdown, Exit::Panic, Exit::Abort, Exit::Return] {
            let run = Started::new(call, exit, Some(at_most)).await;

            let loss = run.lease.lost().await;
            assert_matches!(loss, Some(Loss::MaxHold), "{call:?}, {exit:?}: {loss:?}");
            assert_eq!(run.at.elapsed(), at_most, "{call:?}, {exit:?}");
            let next = run.next_run().await;
            assert!(
                at_most < next && next <= at_most + TTL + SECOND,
                "{call:?}, {exit:?}: {next:?}"
            );
        }
    }
}
