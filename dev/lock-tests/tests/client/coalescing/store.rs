//! A memory store with latency, whose batches can go wrong in various ways.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lock_core::__private::incomplete_batch;
use lock_core::backend::{
    Attempt, Batch, BatchOperation, BatchResponse, Claim, Effect, Grant, ProviderInfo, Release,
    RenewBatch, Renewal, Ttl, async_trait,
};
use lock_core::{Error, ErrorKind, Lock, LockKey, LockProvider, Result, forward};
use lock_memory::MemoryProvider;
use tokio::time::sleep;

/// The time that a request takes in each direction.
pub(super) const ONE_WAY: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Trouble {
    /// The batch is rejected without effect.
    Denied,
    /// The batch takes effect, and then fails with an error of this kind.
    FailsAfterCommit(ErrorKind),
    /// The batch takes effect, and then its connection closes, once.
    DisconnectsAfterCommit,
    /// The batch takes effect, and the store asks for its operations to be sent individually.
    Incomplete,
    LacksAResult,
    /// Nothing is applied, but acquisitions are reported as released and releases as granted.
    SwapsKinds,
    /// The batch takes effect after this long, even if the client has given up.
    ArrivesAfter(Duration),
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) trouble: Option<Trouble>,
    pub(super) batches: Vec<Vec<BatchOperation>>,
    pub(super) singles: usize,
}

/// Keys that start with `stuck` are skipped by batches, and hang otherwise. Keys that start with
/// `frozen` are on a second shard, where batches hang too.
#[derive(Clone, Debug)]
pub(super) struct Store {
    pub(super) memory: MemoryProvider,
    info: ProviderInfo,
    state: Arc<Mutex<State>>,
}

impl Store {
    pub(super) fn new(max_requests: usize) -> Self {
        let memory = MemoryProvider::new();
        let info = memory.info().clone().with_max_requests(max_requests);
        Self { memory, info, state: Arc::default() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn requests(&self) -> usize {
        let state = self.state();
        state.batches.len() + state.singles
    }

    pub(super) async fn held(&self) -> usize {
        self.memory.as_list().unwrap().list("", None).await.unwrap().held.len()
    }

    async fn single<T>(&self, key: &LockKey, request: impl Future<Output = T>) -> T {
        self.state().singles += 1;
        if is_stuck(key) || self.shard(key) == 1 {
            std::future::pending::<()>().await;
        }
        sleep(ONE_WAY).await;
        let response = request.await;
        sleep(ONE_WAY).await;
        response
    }

    async fn commit(self, batch: Vec<BatchOperation>) -> Vec<Option<BatchResponse>> {
        let mut responses = Vec::new();
        for one in batch {
            responses.push(if is_stuck(one.claim().key()) {
                None
            } else {
                self.memory.apply_batch(&[one]).await.unwrap()[0]
            });
        }
        responses
    }
}

fn is_stuck(key: &LockKey) -> bool {
    key.as_str().starts_with("stuck")
}

impl LockProvider for Store {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(StoreLock(self.clone(), claim.key().clone(), self.memory.lock(claim)))
    }

    forward!(|this| this.memory => intercept RenewBatch, Batch);
}

#[async_trait]
impl RenewBatch for Store {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        self.memory.renew_batch(claims).await
    }

    fn shard(&self, key: &LockKey) -> u64 {
        key.as_str().starts_with("frozen").into()
    }
}

#[async_trait]
impl Batch for Store {
    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        self.state().batches.push(batch.to_vec());
        if batch.iter().any(|one| self.shard(one.claim().key()) == 1) {
            std::future::pending::<()>().await;
        }
        let trouble = self.state().trouble;
        let way = match trouble {
            Some(Trouble::Denied) => return Err(Error::new(ErrorKind::Denied, "no batches")),
            Some(Trouble::SwapsKinds) => {
                let swapped = |one: &BatchOperation| match one {
                    BatchOperation::Acquire(_) => Some(BatchResponse::Released),
                    BatchOperation::Release(_) => Some(BatchResponse::Granted(Grant::default())),
                };
                return Ok(batch.iter().map(swapped).collect());
            }
            Some(Trouble::ArrivesAfter(delay)) => delay,
            _ => ONE_WAY,
        };
        let commit = self.clone().commit(batch.to_vec());
        let arrival = tokio::spawn(async move {
            sleep(way).await;
            commit.await
        });
        let mut responses = arrival.await.unwrap();
        sleep(ONE_WAY).await;
        match trouble {
            Some(Trouble::FailsAfterCommit(kind)) => {
                return Err(Error::new(kind, "failed").with_effect(Effect::Unknown));
            }
            Some(Trouble::DisconnectsAfterCommit) => {
                self.state().trouble = None;
                return Err(Error::new(ErrorKind::Unavailable, "closed").with_disconnected(true));
            }
            Some(Trouble::Incomplete) => return Err(incomplete_batch("incomplete")),
            Some(Trouble::LacksAResult) => drop(responses.remove(0)),
            _ => {}
        }
        Ok(responses)
    }
}

#[derive(Debug)]
struct StoreLock(Store, LockKey, Arc<dyn Lock>);

#[async_trait]
impl Lock for StoreLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.0.single(&self.1, self.2.try_acquire()).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.2.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        self.0.single(&self.1, self.2.release()).await
    }

    forward!(|this| this.2 => Hints, Queue, HandOver);
}
