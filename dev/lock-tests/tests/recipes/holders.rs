//! Which metadata names the holder of a lock.

use std::sync::Arc;

use lock_core::backend::{Claim, ProviderInfo};
use lock_core::{Error, Lease, Lock, LockClient, LockProvider};
use lock_memory::MemoryProvider;
use lock_recipes::{Job, JobBuilder, Occurrence, REMEMBERED};

/// A store that, like a real one, brings no clock for its clients.
#[derive(Debug)]
struct Real(MemoryProvider, ProviderInfo);

impl Real {
    fn new(has_metadata: bool) -> Self {
        let info = ProviderInfo::new("real").with_fencing(true).with_shared_locks(true);
        Self(MemoryProvider::new(), info.with_metadata(has_metadata))
    }
}

impl LockProvider for Real {
    fn info(&self) -> &ProviderInfo {
        &self.1
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }
}

fn named(store: impl LockProvider) -> LockClient {
    LockClient::builder(store).metadata("billing").build().unwrap()
}

async fn stored(locks: &LockClient, key: &str) -> String {
    locks.inspect(key).await.unwrap().holder().unwrap().metadata().to_string()
}

async fn holder_of(job: JobBuilder) -> String {
    let work = async |lease: Lease| Ok::<_, Error>(lease.metadata().unwrap().to_string());
    job.build().unwrap().run(Occurrence::named("1"), work).await.unwrap().output().unwrap()
}

#[tokio::test]
async fn job_names_its_process_unless_the_user_has_chosen_a_name() {
    let has_metadata = true;
    let job = |locks: LockClient| Job::builder(&locks, "job");
    let default = holder_of(job(LockClient::new(Real::new(has_metadata)))).await;
    assert!(default.ends_with(&format!(":{}", std::process::id())), "{default}");

    assert_eq!(holder_of(job(named(Real::new(has_metadata)))).await, "billing");
    assert_eq!(holder_of(job(named(Real::new(has_metadata))).note("own")).await, "own");
}

#[tokio::test]
async fn defaults_need_no_capability() {
    let has_metadata = false;
    for locks in [LockClient::new(Real::new(has_metadata)), named(Real::new(has_metadata))] {
        assert_eq!(holder_of(Job::builder(&locks, "job")).await, "");
    }
}

/// Covers D1.
#[tokio::test(start_paused = true)]
async fn memory_store_learns_nothing_about_the_process() {
    for store in [MemoryProvider::new(), MemoryProvider::builder().as_stand_in().build()] {
        assert_eq!(holder_of(Job::builder(&LockClient::new(store), "job")).await, "");
    }
}

#[tokio::test(start_paused = true)]
async fn client_names_every_lock_that_has_no_metadata_of_its_own() {
    let store = MemoryProvider::new();
    let locks = named(store.clone());
    let _plain = locks.lock("plain").acquire().await.unwrap();
    let _permit = locks.semaphore("permit", 2).acquire().await.unwrap();
    let _own = locks.lock("own").metadata("export").acquire().await.unwrap();
    let passed = LockClient::new(store).lock("passed").acquire().await.unwrap();
    let _redeemed = locks.redeem(&passed.pass_on().await.unwrap()).await.unwrap();
    holder_of(Job::builder(&locks, "job")).await;

    for key in ["plain", "permit", "passed"] {
        assert_eq!(stored(&locks, key).await, "billing");
    }
    assert_eq!(stored(&locks, "own").await, "export");
    assert_eq!(stored(&locks, "job/done/1").await, REMEMBERED);
}

#[test]
fn oversized_metadata_is_rejected_at_startup() {
    let builder = LockClient::builder(MemoryProvider::new()).metadata("x".repeat(5_000));
    assert!(builder.build().unwrap_err().is_invalid());
}
