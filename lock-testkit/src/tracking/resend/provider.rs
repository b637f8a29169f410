//! A provider that resends below the fault injector, so that cases count each request once.

use std::sync::Arc;

use lock_core::backend::{
    Attempt, Claim, HandOver, Hints, ProviderInfo, Queue, Release, Renewal, Subscription, Transfer,
    Ttl, async_trait,
};
use lock_core::{Error, ErrorKind, Lock, LockProvider, Result, forward};

use super::{Resends, Resent};

const OFFERED: &str = "the provider stopped exposing an optional trait";

/// Wraps a provider or one of its locks.
#[derive(Debug)]
pub(crate) struct Resending<T: ?Sized> {
    inner: Arc<T>,
    resends: Arc<Resends>,
}

impl<T: ?Sized> Resending<T> {
    pub(crate) fn new(inner: Arc<T>, resends: &Arc<Resends>) -> Self {
        Self { inner, resends: Arc::clone(resends) }
    }
}

#[deny(clippy::missing_trait_methods)]
impl LockProvider for Resending<dyn LockProvider> {
    fn info(&self) -> &ProviderInfo {
        self.inner.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(Resending::new(self.inner.lock(claim), &self.resends))
    }

    forward!(|this| this.inner => Inspect, List, Revoke, Values, Examine, RenewBatch, Batch);
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Lock for Resending<dyn Lock> {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.resends.send(|| self.inner.try_acquire()).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.resends.send(|| self.inner.renew(ttl)).await
    }

    async fn release(&self) -> Result<Release> {
        match self.resends.send_in_detail(|| self.inner.release()).await? {
            // Only the client can judge whether the first copy came in time, so let it resend too.
            Resent { response: Release::NotHeld, has_stray: true } => {
                let error = Error::new(ErrorKind::Unavailable, "the connection was closed");
                Err(error.with_disconnected(true))
            }
            Resent { response, .. } => Ok(response),
        }
    }

    fn has_met_rival(&self) -> bool {
        self.inner.has_met_rival()
    }

    forward!(|this| this.inner => FencingFloor);
    forward!(|this| this.inner => intercept Hints, Queue, HandOver);
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Hints for Resending<dyn Lock> {
    async fn subscribe(&self) -> Result<Subscription> {
        self.resends.send(|| self.inner.as_hints().expect(OFFERED).subscribe()).await
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        self.resends.send(|| self.inner.as_hints().expect(OFFERED).try_acquire_or_listen()).await
    }
}

#[async_trait]
impl Queue for Resending<dyn Lock> {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        self.resends.send(|| self.inner.as_queue().expect(OFFERED).try_acquire_or_enqueue()).await
    }
}

#[async_trait]
impl HandOver for Resending<dyn Lock> {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        self.resends.send(|| self.inner.as_hand_over().expect(OFFERED).hand_over(next)).await
    }
}
