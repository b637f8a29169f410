//! One claim's handle, which implements the backend traits.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lock_core::backend::{
    Attempt, Claim, Hints, Queue, Release, Renewal, Subscription, Ttl, async_trait, require_runtime,
};
use lock_core::{Lock, Result};

use super::store::{Store, seconds};
use crate::net::txn::Span;

/// What an attempt does if it cannot take the lock.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum IfBusy {
    Return,
    /// Joins the queue, provided that the claim has subscribed.
    Enqueue,
}

#[derive(Clone)]
pub(crate) struct EtcdLock {
    pub(super) store: Arc<Store>,
    pub(super) claim: Claim,
    /// The range of all claims on the lock.
    pub(super) line: Span,
    /// The key of this claim.
    pub(super) key: Span,
    /// Whether the latest attempt has lost a race for a seat.
    pub(super) has_lost_race: Arc<AtomicBool>,
}

impl EtcdLock {
    pub(crate) fn new(store: Arc<Store>, claim: Claim) -> Self {
        let line = store.keys.line(claim.key());
        let key = store.keys.claim(&claim);
        Self { store, claim, line, key, has_lost_race: Arc::default() }
    }
}

#[async_trait]
impl Lock for EtcdLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.attempt(IfBusy::Return).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.store.renew(&self.key, self.claim.mode(), seconds(ttl)).await
    }

    async fn release(&self) -> Result<Release> {
        self.leave().await
    }

    fn as_hints(&self) -> Option<&dyn Hints> {
        Some(self)
    }

    fn as_queue(&self) -> Option<&dyn Queue> {
        Some(self)
    }

    fn has_met_rival(&self) -> bool {
        self.has_lost_race.load(Ordering::Relaxed)
    }
}

#[async_trait]
impl Hints for EtcdLock {
    async fn subscribe(&self) -> Result<Subscription> {
        require_runtime()?;
        let Store { waiters, client, .. } = &*self.store;
        Ok(waiters.subscribe(client, &self.line, &self.key, self.claim.mode()))
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        self.attempt(IfBusy::Return).await
    }
}

#[async_trait]
impl Queue for EtcdLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        self.attempt(IfBusy::Enqueue).await
    }
}

impl fmt::Debug for EtcdLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdLock").field("claim", &self.claim).finish_non_exhaustive()
    }
}
