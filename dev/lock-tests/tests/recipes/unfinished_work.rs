//! When a job's `Ok` is not recorded as a success, and when it still is.

use std::cell::Cell;
use std::time::Duration;

use lock_core::{CancellationToken, Lease, LockClient, Result};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_recipes::{Job, Occurrence, Once, Run, Schedule, Skipped};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

/// What the work does before it returns `Ok`.
#[derive(Clone, Copy, Debug)]
enum Step {
    AwaitsLoss,
    PollsIsHeld,
    PollsCheck,
    PollsHeldUntil,
    WatchesRisk,
    AwaitsToken,
    TakesTokenAfterTheLoss,
    LooksOnAnotherThread,
    JoinsTaskThatLooks,
    JoinsHeartbeat,
    LooksUnderAnotherJob,
    LeavesTaskThatPanics,

    NeverLooks,
    LooksBeforeTheLoss,
    AsksForTooMuchTime,
    CancelsTheToken,
    CancelsTheTokenBeforeTheLoss,
    SeesLossOfAnotherLock,
    JoinsTaskThatPanics,
    LeavesTaskThatIsAborted,
}

const UNFINISHED: [Step; 12] = [
    Step::AwaitsLoss,
    Step::PollsIsHeld,
    Step::PollsCheck,
    Step::PollsHeldUntil,
    Step::WatchesRisk,
    Step::AwaitsToken,
    Step::TakesTokenAfterTheLoss,
    Step::LooksOnAnotherThread,
    Step::JoinsTaskThatLooks,
    Step::JoinsHeartbeat,
    Step::LooksUnderAnotherJob,
    Step::LeavesTaskThatPanics,
];

const FINISHED: [Step; 8] = [
    Step::NeverLooks,
    Step::LooksBeforeTheLoss,
    Step::AsksForTooMuchTime,
    Step::CancelsTheToken,
    Step::CancelsTheTokenBeforeTheLoss,
    Step::SeesLossOfAnotherLock,
    Step::JoinsTaskThatPanics,
    Step::LeavesTaskThatIsAborted,
];

struct Site {
    faults: Faults,
    locks: LockClient,
    shutdown: CancellationToken,
    job: Job,
}

impl Site {
    fn new() -> Self {
        let faults = Faults::new();
        let locks = LockClient::new(faults.around(MemoryProvider::new()));
        let shutdown = CancellationToken::new();
        let job = Job::builder(&locks, "job").cancelled_by(shutdown.clone(), 20 * SECOND);
        Self { job: job.build().unwrap(), faults, locks, shutdown }
    }

    /// Lets renewals fail until `wait` has resolved.
    async fn lose<F: Future>(&self, wait: F) {
        self.faults.always(Verb::Renew, Fault::unavailable());
        wait.await;
        self.faults.clear();
    }

    async fn work(&self, lease: Lease, step: Step) -> Result<()> {
        let elsewhere = LockClient::new(MemoryProvider::new());
        let unnoticed_loss = || self.lose(poll(|| self.locks.counts().held > 0));
        let clone = lease.clone();
        let look = async move { clone.lost().await };
        let panic = async {
            sleep(SECOND).await;
            panic!("the task panics")
        };

        match step {
            Step::AwaitsLoss => self.lose(look).await,
            Step::PollsIsHeld => self.lose(poll(|| lease.is_held())).await,
            Step::PollsCheck => self.lose(poll(|| lease.check(Duration::ZERO).is_ok())).await,
            Step::PollsHeldUntil => self.lose(poll(|| lease.held_until().is_some())).await,
            Step::WatchesRisk => {
                self.lose(async { while lease.at_risk().await.is_some() {} }).await;
            }
            Step::AwaitsToken => self.lose(lease.cancellation_token().cancelled_owned()).await,
            Step::TakesTokenAfterTheLoss => {
                unnoticed_loss().await;
                assert!(lease.cancellation_token().is_cancelled());
            }
            Step::LooksOnAnotherThread => {
                unnoticed_loss().await;
                assert!(!tokio::task::spawn_blocking(move || lease.is_held()).await.unwrap());
            }
            Step::JoinsTaskThatLooks => self.lose(lease.spawn(look)).await,
            Step::JoinsHeartbeat => self.lose(tokio::spawn(look)).await,
            Step::LooksUnderAnotherJob => {
                let inner = Job::builder(&elsewhere, "inner").build()?;
                self.lose(Box::pin(inner.run_now(async |_| Result::<_>::Ok(look.await)))).await;
            }
            Step::LeavesTaskThatPanics => drop(lease.spawn(panic)),

            Step::NeverLooks => unnoticed_loss().await,
            Step::LooksBeforeTheLoss => {
                assert!(lease.is_held() && timeout(SECOND, look).await.is_err());
                unnoticed_loss().await;
            }
            Step::AsksForTooMuchTime => assert!(lease.check(HOUR).is_err()),
            Step::CancelsTheToken => lease.cancellation_token().cancel(),
            Step::CancelsTheTokenBeforeTheLoss => {
                lease.cancellation_token().cancel();
                unnoticed_loss().await;
            }
            Step::SeesLossOfAnotherLock => {
                let other = elsewhere.lock("other").max_hold(SECOND).acquire().await?;
                assert!(other.lost().await.is_some() && !other.is_held());
            }
            Step::JoinsTaskThatPanics => {
                assert!(lease.spawn(panic).await.is_err());
                lease.spawn(sleep(SECOND));
            }
            Step::LeavesTaskThatIsAborted => {
                let task = lease.spawn(sleep(HOUR));
                tokio::spawn(async move {
                    sleep(SECOND).await;
                    task.abort();
                });
            }
        }
        Ok(())
    }
}

async fn poll(is_held: impl Fn() -> bool) {
    while is_held() {
        sleep(SECOND / 10).await;
    }
}

fn cases() -> impl Iterator<Item = (Step, bool)> {
    UNFINISHED.map(|step| (step, false)).into_iter().chain(FINISHED.map(|step| (step, true)))
}

/// Covers J2.
#[tokio::test(start_paused = true)]
async fn run_records_only_finished_work() {
    let mut wrong = Vec::new();
    for (step, is_finished) in cases() {
        let site = Site::new();
        let first = site.job.run_detailed(Occurrence::named("1"), |lease| site.work(lease, step));
        let is_done = first.await.is_ok();

        let second = site.job.run(Occurrence::named("1"), async |_| Result::<_>::Ok(())).await;
        let is_recorded = second.unwrap() == Run::Skipped(Skipped::DoneAlready);
        wrong.extend(([is_done, is_recorded] != [is_finished; 2]).then_some(step));
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

/// Covers J5.
#[tokio::test(start_paused = true)]
async fn serve_records_only_finished_work() {
    let mut wrong = Vec::new();
    for (step, is_finished) in cases() {
        let site = Site::new();
        let attempts = Cell::new(0);
        let serving = site.job.serve(Schedule::every(HOUR), async |run| {
            attempts.set(run.attempt());
            if run.attempt() > 1 {
                return Ok(());
            }

            let shutdown = site.shutdown.clone();
            tokio::spawn(async move {
                sleep(HOUR / 6).await;
                shutdown.cancel();
            });
            site.work(run.lease().clone(), step).await
        });
        serving.await.unwrap();

        assert_eq!(site.job.status().await.unwrap().unwrap().succeeded, 1, "{step:?}");
        wrong.extend((attempts.get() != if is_finished { 1 } else { 2 }).then_some(step));
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[tokio::test(start_paused = true)]
async fn check_of_the_lease_during_a_shutdown_is_no_interruption() {
    let site = Site::new();
    let run = site.job.run(Occurrence::named("1"), async |lease| {
        site.shutdown.cancel();
        sleep(SECOND).await;
        lease.check(Duration::ZERO)
    });
    assert_eq!(run.await.unwrap(), Run::Done(()));
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn once_records_every_ok() {
    for step in [Step::AwaitsLoss, Step::LeavesTaskThatPanics] {
        let site = Site::new();
        let once = Once::new(&site.locks, "once", HOUR).unwrap();
        let _ = once.run("1", |lease| site.work(lease, step)).await;

        sleep(60 * SECOND).await;
        let second = once.run("1", async |_| Result::<_>::Ok(())).await;
        assert_eq!(second.unwrap(), Run::Skipped(Skipped::DoneAlready), "{step:?}");
    }
}
