//! The buggy factory's provider: a memory store, plus the password from its URL.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use lock_core::backend::{Attempt, Claim, Inspect, ProviderInfo, Release, Renewal, Ttl};
use lock_core::{Lock, LockProvider, Result};
use lock_memory::MemoryProvider;

use super::factory::Bug;

pub(crate) struct BuggyProvider {
    pub(crate) bug: Option<Bug>,
    pub(crate) store: MemoryProvider,
    pub(crate) password: String,
}

impl fmt::Debug for BuggyProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.bug == Some(Bug::ProviderShowsThePassword);
        let password = if shown { &self.password } else { "***" };
        f.debug_struct("BuggyProvider").field("password", &password).finish_non_exhaustive()
    }
}

impl LockProvider for BuggyProvider {
    fn info(&self) -> &ProviderInfo {
        self.store.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        let lock = self.store.lock(claim);
        let shown = self.bug == Some(Bug::LockShowsThePassword);
        let password = shown.then(|| self.password.clone());
        let releases = self.bug != Some(Bug::ReleasesNothing);
        Arc::new(BuggyLock { lock, password, releases })
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        self.store.as_inspect()
    }
}

#[derive(Debug)]
struct BuggyLock {
    lock: Arc<dyn Lock>,
    /// Only `Debug` reads it.
    #[allow(dead_code, reason = "printing it is the injected bug")]
    password: Option<String>,
    releases: bool,
}

#[async_trait]
impl Lock for BuggyLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.lock.try_acquire().await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.lock.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        if self.releases { self.lock.release().await } else { Ok(Release::Released) }
    }
}
