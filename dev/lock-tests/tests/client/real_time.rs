//! Helpers for tests of renewals with the system clock.

use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use lock_core::backend::{Attempt, Claim, ProviderInfo, Release, Renewal, Ttl, async_trait};
use lock_core::clock::SystemClock;
use lock_core::{Acquire, Lease, Lock, LockClient, LockProvider, Result};
use lock_memory::MemoryProvider;
use tokio::runtime::{Builder, Runtime};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const TICK: Duration = Duration::from_millis(10);

/// A store on the system clock, with something to do before each renewal.
#[derive(Clone)]
struct Hooked<T>(T, Arc<dyn Fn() -> Hook + Send + Sync>);

type Hook = Pin<Box<dyn Future<Output = Result<()>> + Send>>;

impl<T> std::fmt::Debug for Hooked<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Hooked")
    }
}

impl LockProvider for Hooked<MemoryProvider> {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(Hooked(self.0.lock(claim), Arc::clone(&self.1)))
    }
}

#[async_trait]
impl Lock for Hooked<Arc<dyn Lock>> {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.0.try_acquire().await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.1().await?;
        self.0.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        self.0.release().await
    }
}

/// Describes a lock that is renewed all the time, on a store of its own.
pub(crate) fn lock<F>(before_renewal: impl Fn() -> F + Send + Sync + 'static) -> Acquire
where
    F: Future<Output = ()> + Send + 'static,
{
    fallible_lock(move || before_renewal().map(Ok))
}

/// Like [`lock`], but an error of the hook fails the renewal.
pub(crate) fn fallible_lock<F>(before_renewal: impl Fn() -> F + Send + Sync + 'static) -> Acquire
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    hooked_client(before_renewal).lock("k").renew_every(TICK)
}

/// Creates the client of [`fallible_lock`].
pub(crate) fn hooked_client<F>(before_renewal: impl Fn() -> F + Send + Sync + 'static) -> LockClient
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let store = MemoryProvider::builder().clock(SystemClock).build();
    LockClient::new(Hooked(store, Arc::new(move || Box::pin(before_renewal()))))
}

pub(crate) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[track_caller]
pub(crate) fn block_until(mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < TIMEOUT, "timed out");
        thread::sleep(TICK);
    }
}

/// Blocks until a renewal that begins after this call has succeeded.
#[track_caller]
pub(crate) fn block_until_renewed(lease: &Lease) {
    for _ in 0..2 {
        let before = lease.held_until().unwrap();
        block_until(|| lease.held_until().unwrap() > before);
    }
}
