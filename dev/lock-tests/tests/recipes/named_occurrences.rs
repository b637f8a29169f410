//! How long `Job::run` remembers an occurrence.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lock_core::backend::{Claim, Lock, LockProvider, ProviderInfo, Ttl};
use lock_core::{LockClient, Result};
use lock_memory::MemoryProvider;
use lock_recipes::{Job, Occurrence, Run, Skipped};
use tokio::time::{Instant, sleep};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

/// A store that keeps no lease for longer than a limit.
#[derive(Debug)]
struct Limited(MemoryProvider, ProviderInfo);

impl Limited {
    fn client(longest: Duration) -> LockClient {
        let store = MemoryProvider::new();
        let info = store.info().clone().with_ttls(Ttl::MIN..=Ttl::new(longest).unwrap());
        LockClient::new(Self(store, info))
    }
}

impl LockProvider for Limited {
    fn info(&self) -> &ProviderInfo {
        &self.1
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }
}

/// Asserts that a success is remembered until just before `time`, and no longer.
async fn assert_remembers(job: Job, occurrence: Occurrence, time: Duration) {
    let run = async || job.run(occurrence.clone(), async |_| Result::<_>::Ok(())).await.unwrap();
    assert_eq!(run().await, Run::Done(()));
    sleep(time - HOUR / 60).await;
    assert_eq!(run().await, Run::Skipped(Skipped::DoneAlready), "{time:?}");
    sleep(HOUR / 30).await;
    assert_eq!(run().await, Run::Done(()), "{time:?}");
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn name_is_remembered_for_32_days_or_as_long_as_the_store_can() {
    for (longest, time) in [(365 * DAY, 32 * DAY), (7 * DAY, 7 * DAY), (DAY, DAY)] {
        let job = Job::builder(&Limited::client(longest), "job").build().unwrap();
        assert_remembers(job, Occurrence::named("2027-02"), time).await;
    }
}

#[tokio::test(start_paused = true)]
async fn explicit_remember_decides() {
    for time in [HOUR, 26 * HOUR, 100 * DAY] {
        let locks = LockClient::new(MemoryProvider::new());
        let job = Job::builder(&locks, "job").remember(time).build().unwrap();
        assert_remembers(job, Occurrence::named("monday"), time).await;
    }
}

#[tokio::test(start_paused = true)]
async fn scheduled_time_is_remembered_for_26_hours() {
    let job = Job::builder(&LockClient::new(MemoryProvider::new()), "job").build().unwrap();
    assert_remembers(job, Occurrence::at(SystemTime::UNIX_EPOCH), 26 * HOUR).await;
}

#[tokio::test(start_paused = true)]
async fn call_for_a_name_waits_for_26_hours() {
    let locks = LockClient::new(MemoryProvider::builder().poll_interval(HOUR).build());
    let job = Job::builder(&locks, "job").build().unwrap();
    locks.lock("job").ttl(40 * DAY).no_renewal().acquire().await.unwrap().forget();

    let began = Instant::now();
    let run = job.run(Occurrence::named("2027-02"), |_| pending::<Result<()>>()).await;
    assert_eq!(run.unwrap(), Run::Skipped(Skipped::RunningElsewhere));
    assert_eq!(began.elapsed().as_secs(), (26 * HOUR).as_secs());
}
