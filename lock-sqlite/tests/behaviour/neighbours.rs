//! SQLite beside another store, with which it shares the background runtime's blocking pool.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use lock_core::backend::{Attempt, Claim, Grant, ProviderInfo, Release, Renewal, Ttl, async_trait};
use lock_core::{Lock, LockClient, LockProvider, Result};
use lock_sqlite::SqliteProvider;

/// The most threads in the blocking pool of a tokio runtime, by default.
const POOL_SIZE: usize = 512;

const TICK: Duration = Duration::from_millis(10);

/// A store that grants every lock, and responds to no renewal.
#[derive(Clone, Debug)]
struct Silent {
    info: ProviderInfo,
    renewals: Arc<AtomicUsize>,
}

impl LockProvider for Silent {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, _: Claim) -> Arc<dyn Lock> {
        Arc::new(self.clone())
    }
}

#[async_trait]
impl Lock for Silent {
    async fn try_acquire(&self) -> Result<Attempt> {
        Ok(Attempt::Granted(Grant::new(None)))
    }

    async fn renew(&self, _: Ttl) -> Result<Renewal> {
        self.renewals.fetch_add(1, SeqCst);
        pending().await
    }

    async fn release(&self) -> Result<Release> {
        pending().await
    }
}

#[track_caller]
fn block_until(mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < Duration::from_secs(30), "timed out");
        std::thread::sleep(TICK);
    }
}

/// Covers G3.
#[tokio::test]
async fn silent_store_does_not_stop_renewals_while_the_runtime_is_blocked() {
    let directory = tempfile::tempdir().unwrap();
    let sqlite = SqliteProvider::open(directory.path().join("locks.db")).await.unwrap();
    let guard = LockClient::new(sqlite).lock("k").renew_every(10 * TICK).acquire().await.unwrap();

    let silent = Silent { info: ProviderInfo::new("silent"), renewals: Arc::default() };
    let locks = LockClient::new(silent.clone());
    let mut others = Vec::new();
    for number in 0..2 * POOL_SIZE {
        let lock = locks.lock(number.to_string()).ttl(Duration::from_mins(2));
        others.push(lock.renew_every(Duration::from_secs(1)).acquire().await.unwrap());
    }

    block_until(|| silent.renewals.load(SeqCst) >= POOL_SIZE);
    for _ in 0..3 {
        let before = guard.held_until().unwrap();
        block_until(|| guard.held_until().unwrap() > before);
    }
}
