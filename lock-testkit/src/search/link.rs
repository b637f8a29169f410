//! A process's access to the store, which ends when the process stops. It also shows the traps and
//! the timeline what the store does.

use std::sync::Arc;

use lock_core::__private::locked;
use lock_core::backend::{
    Attempt, Claim, Effect, FencingFloor, Grant, HandOver, Hints, ProviderInfo, Queue, Release,
    Renewal, Subscription, Transfer, Ttl, ValueWrite, Values, async_trait,
};
use lock_core::{
    Error, ErrorKind, FencedValue, FencingToken, Lock, LockKey, LockProvider, Result,
    ValueSnapshot, ValueVersion, forward,
};
use lock_memory::MemoryProvider;
use tokio::task::yield_now;

use super::replica::Process;
use super::world::World;

/// The store, as one process sees it.
///
/// The network's faults wrap this, so even a late request is refused if its sender has stopped.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) world: Arc<World>,
    pub(super) process: Process,
}

impl Link {
    /// Returns the store, if the process is running.
    async fn reach(&self) -> Result<&MemoryProvider> {
        // A stopped process must not act on the error. Its calls are not polled again until it
        // resumes, so only background tasks get past this while it is stopped.
        if !self.process.is_running() {
            yield_now().await;
        }
        if self.process.is_running() {
            return Ok(&self.world.store);
        }
        let error = Error::new(ErrorKind::Unavailable, "injected: the replica has stopped");
        Err(error.with_effect(Effect::NotApplied))
    }

    /// Like [`reach`](Self::reach), for a request that can spring a trap.
    async fn reach_to_write(&self, key: &LockKey) -> Result<&MemoryProvider> {
        self.reach().await?;
        self.world.each_trap(|trap| trap.before_write(&self.process.replica, key));
        self.reach().await
    }
}

fn missing() -> Error {
    Error::new(ErrorKind::Unsupported, "the memory store has lost an optional trait")
}

#[deny(clippy::missing_trait_methods)]
impl LockProvider for Link {
    fn info(&self) -> &ProviderInfo {
        self.world.store.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        let lock = self.world.store.lock(claim.clone());
        Arc::new(LinkedLock { link: self.clone(), claim, lock })
    }

    // The faults around a link hide both of these from the client.
    forward!(|this| this.world.store => RenewBatch, Batch);
    forward!(|this| this.world.store => intercept Inspect, List, Revoke, Values, Examine);
}

forward!(impl Inspect, List, Revoke, Examine for Link: |this| this.reach().await?, else missing());

#[async_trait]
impl Values for Link {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        self.reach().await?.read_value(key).await
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<ValueWrite> {
        self.reach_to_write(key).await?.swap_value(key, expected, new, ttl).await
    }
}

#[derive(Debug)]
struct LinkedLock {
    link: Link,
    claim: Claim,
    lock: Arc<dyn Lock>,
}

impl LinkedLock {
    async fn attempt(&self, request: impl Future<Output = Result<Attempt>>) -> Result<Attempt> {
        self.link.reach_to_write(self.claim.key()).await?;
        locked(&self.link.world.keys).insert(self.claim.key().clone());
        let attempt = request.await?;
        if let Attempt::Granted(grant) = attempt {
            self.report_grant(&self.claim, grant);
        }
        Ok(attempt)
    }

    async fn give_up<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let Link { world, process } = &self.link;
        self.link.reach_to_write(self.claim.key()).await?;
        let response = request.await?;
        world.each_trap(|trap| trap.after_release(&process.replica, self.claim.key()));
        Ok(response)
    }

    fn report_grant(&self, claim: &Claim, grant: Grant) {
        let Link { world, process } = &self.link;
        world.timeline.grant(process.replica.number, claim, grant);
        world.each_trap(|trap| trap.after_grant(&process.replica, claim.key()));
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Lock for LinkedLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.attempt(self.lock.try_acquire()).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.link.reach().await?;
        self.lock.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        let release = self.give_up(self.lock.release()).await?;
        if release != Release::NotHeld {
            self.link.world.timeline.release(&self.claim);
        }
        Ok(release)
    }

    fn has_met_rival(&self) -> bool {
        self.lock.has_met_rival()
    }

    forward!(|this| this.lock => intercept Hints, Queue, HandOver, FencingFloor);
}

#[async_trait]
impl Hints for LinkedLock {
    async fn subscribe(&self) -> Result<Subscription> {
        self.link.reach().await?;
        self.lock.as_hints().ok_or_else(missing)?.subscribe().await
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        self.attempt(self.lock.as_hints().ok_or_else(missing)?.try_acquire_or_listen()).await
    }
}

#[async_trait]
impl Queue for LinkedLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        self.attempt(self.lock.as_queue().ok_or_else(missing)?.try_acquire_or_enqueue()).await
    }
}

#[async_trait]
impl HandOver for LinkedLock {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        let request = self.lock.as_hand_over().ok_or_else(missing)?.hand_over(next);
        let transfer = self.give_up(request).await?;
        if let Transfer::Granted { grant, .. } = transfer {
            self.link.world.timeline.release(&self.claim);
            self.report_grant(next, grant);
        }
        Ok(transfer)
    }
}

#[async_trait]
impl FencingFloor for LinkedLock {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        let lock = self.lock.as_fencing_floor().ok_or_else(missing)?;
        self.attempt(lock.try_acquire_above(floor)).await
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        self.link.reach().await?;
        self.lock.as_fencing_floor().ok_or_else(missing)?.raise(to).await
    }
}
