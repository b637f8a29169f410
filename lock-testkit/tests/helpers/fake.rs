//! Outages and long simulations on the in-memory store.

use std::time::Duration;

use async_trait::async_trait;
use leasehold::backend::{Claim, Examine, Finding, ProviderInfo};
use leasehold::memory::{Fault, Faults, MemoryProvider, Verb};
use leasehold::recipes::{Election, Job, Schedule};
use leasehold::{Lock, LockClient, LockProvider, Result, forward};

const HOUR: Duration = Duration::from_hours(1);

/// The memory store, with the only optional trait that it lacks.
#[derive(Debug)]
struct Examinable(MemoryProvider);

impl LockProvider for Examinable {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: Claim) -> std::sync::Arc<dyn Lock> {
        self.0.lock(claim)
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        Some(self)
    }

    forward!(|this| this.0 => Inspect, List, Revoke, Values);
}

#[async_trait]
impl Examine for Examinable {
    async fn examine(&self) -> Result<Vec<Finding>> {
        Ok(vec![Finding::fine("in memory")])
    }
}

#[tokio::test(start_paused = true)]
async fn store_that_is_down_fails_every_operation_and_keeps_its_data() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(Examinable(MemoryProvider::new())));
    let guard = locks.lock("held").ttl(HOUR).acquire().await.unwrap();
    let token = guard.fencing_token().unwrap();

    faults.set_down(true);
    let errors = [
        ("acquire", locks.lock("free").try_acquire().await.err()),
        ("renew", guard.renew().await.err()),
        ("inspect", locks.inspect("held").await.err()),
        ("list", locks.list("").next_page().await.err()),
        ("examine", locks.examine().await.err()),
        ("revoke", locks.revoke("held", token).await.err()),
        ("value", guard.lease().value().await.err()),
    ];
    for (operation, error) in errors {
        assert!(error.as_ref().is_some_and(|e| e.is_unavailable()), "{operation}: {error:?}");
    }
    let guard = guard.release_or_keep().await.unwrap_err().into_guard().unwrap();

    faults.set_down(false);
    assert_eq!(locks.list("").next_page().await.unwrap().unwrap().len(), 1);
    assert_eq!(locks.examine().await.unwrap().len(), 1);
    guard.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn scripted_faults_outlast_an_outage_and_clear_ends_both() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    let denied = leasehold::Error::new(leasehold::ErrorKind::Denied, "scripted");
    faults.next(Verb::Inspect, 1, Fault::Fail(denied));
    faults.set_down(true);
    assert!(locks.inspect("k").await.unwrap_err().is_unavailable());
    faults.set_down(false);
    assert!(locks.inspect("k").await.unwrap_err().is_denied());

    faults.set_down(true);
    faults.clear();
    assert!(locks.inspect("k").await.unwrap().is_free());
}

/// Simulated time costs nothing, but requests do. The manual names these two settings.
#[tokio::test(start_paused = true)]
async fn long_ttl_and_poll_interval_make_a_week_with_a_leader_and_a_job_cheap() {
    let faults = Faults::new();
    let store = MemoryProvider::builder().poll_interval(HOUR).build();
    let locks = LockClient::new(faults.around(store));
    let election = Election::new(&locks, "scheduler").ttl(HOUR);
    let leader = election.clone().candidate("a").unwrap();
    let follower = election.candidate("b").unwrap();
    let job = Job::builder(&locks, "report").build().unwrap();

    let service = async {
        tokio::join!(
            leader.run(async |term| term.over().await),
            follower.run(async |term| term.over().await),
            job.serve(Schedule::every(24 * HOUR), async |_| std::io::Result::Ok(())),
        )
    };
    assert!(tokio::time::timeout(7 * 24 * HOUR, service).await.is_err());
    assert!(job.status().await.unwrap().unwrap().succeeded >= 7);
    let requests = faults.calls().len();
    assert!(requests < 20_000, "the week took {requests} requests");
}

#[tokio::test(start_paused = true)]
async fn long_poll_interval_does_not_delay_a_waiter() {
    let store = MemoryProvider::builder().poll_interval(24 * HOUR).build();
    let one = LockClient::new(store.clone());
    let other = LockClient::new(store);
    let began = tokio::time::Instant::now();
    let released = one.lock("released").ttl(10 * HOUR).acquire().await.unwrap();
    let _expires = one.lock("expires").ttl(2 * HOUR).no_renewal().acquire().await.unwrap();
    tokio::spawn(async move {
        tokio::time::sleep(HOUR).await;
        released.release().await
    });
    for (key, minutes) in [("released", 60), ("expires", 120)] {
        other.lock(key).wait_forever().run(async |_| ()).await.unwrap();
        assert_eq!(began.elapsed().as_secs() / 60, minutes, "{key}");
    }
}
