//! A test double for the code that sends renewal batches: the client and the quorum.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::backend::{Claim, Grant, ProviderInfo, RenewBatch, async_trait};
use lock_core::{Error, ErrorKind, Lock, LockClient, LockGuard, LockKey, LockProvider, Result};
use lock_memory::{Faults, Faulty, MemoryProvider, Verb};
use tokio::time::sleep;

pub const TTL: Duration = Duration::from_secs(30);

/// A fault that affects every batch.
#[derive(Clone, Copy, Debug)]
pub enum Trouble {
    Fails(ErrorKind),
    Panics,
    GroupPanics,
    /// The batch takes effect immediately, but its response is delayed.
    Takes(Duration),
    Hangs,
    AnswersAreReversed,
    AnAnswerIsMissing,
}

/// A memory store that records its renewal batches and can make them fail.
#[derive(Debug)]
pub struct Batching {
    pub store: MemoryProvider,
    /// Injects faults into all other requests and records them.
    pub faults: Faults,
    info: ProviderInfo,
    faulty: Faulty<MemoryProvider>,
    trouble: Mutex<Option<Trouble>>,
    batches: Mutex<Vec<Vec<Claim>>>,
}

impl Batching {
    pub fn new() -> Arc<Self> {
        let store = MemoryProvider::new();
        let faults = Faults::new();
        let info = store.info().clone().with_max_requests(10);
        Arc::new(Self {
            info,
            faulty: faults.around(store.clone()),
            store,
            faults,
            trouble: Mutex::default(),
            batches: Mutex::default(),
        })
    }

    pub fn set(&self, trouble: impl Into<Option<Trouble>>) {
        *self.trouble.lock().unwrap() = trouble.into();
    }

    pub fn batches(&self) -> Vec<Vec<Claim>> {
        self.batches.lock().unwrap().clone()
    }

    /// Counts the renewals that were not batched.
    pub fn singles(&self) -> usize {
        self.faults.count(Verb::Renew)
    }
}

impl LockProvider for Batching {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.faulty.lock(claim)
    }

    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        Some(self)
    }
}

#[async_trait]
impl RenewBatch for Batching {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        self.batches.lock().unwrap().push(claims.to_vec());
        let trouble = *self.trouble.lock().unwrap();
        match trouble {
            Some(Trouble::Fails(kind)) => return Err(Error::new(kind, "injected")),
            Some(Trouble::Panics) => panic!("injected"),
            Some(Trouble::Hangs) => std::future::pending().await,
            _ => {}
        }

        let mut responses = self.store.renew_batch(claims).await?;
        match trouble {
            Some(Trouble::Takes(time)) => sleep(time).await,
            Some(Trouble::AnswersAreReversed) => responses.reverse(),
            Some(Trouble::AnAnswerIsMissing) => drop(responses.remove(0)),
            _ => {}
        }
        Ok(responses)
    }

    /// The first letter of a key is its group.
    fn group(&self, key: &LockKey) -> u64 {
        let trouble = *self.trouble.lock().unwrap();
        assert!(!matches!(trouble, Some(Trouble::GroupPanics)), "injected");
        key.as_str().as_bytes()[0].into()
    }
}

/// Acquires `count` locks with automatic renewal.
pub async fn hold(locks: &LockClient, name: &str, count: usize, ttl: Duration) -> Vec<LockGuard> {
    let mut guards = Vec::new();
    for number in 0..count {
        let lock = locks.lock(format!("{name}{number}")).ttl(ttl);
        guards.push(lock.acquire().await.unwrap());
    }
    guards
}

/// Releases all locks, which succeeds only if none was lost.
pub async fn release(guards: Vec<LockGuard>) {
    for guard in guards {
        guard.release().await.unwrap();
    }
}
