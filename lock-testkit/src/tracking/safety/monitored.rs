//! A provider that reports every request and response to a [`Monitor`].

use std::fmt;
use std::sync::Arc;

use lock_core::backend::{
    Attempt, Batch, BatchOperation, BatchResponse, Claim, FencingFloor, Grant, HandOver, Hints,
    Inspect, List, Page, ProviderInfo, Queue, Release, RenewBatch, Renewal, Revoke, Subscription,
    Transfer, Ttl, async_trait,
};
use lock_core::{FencingToken, Lock, LockKey, LockProvider, Occupancy, Result, forward};

use super::ledger::{Op, Reply};
use super::{Disturbance, InFlight, Monitor, Namespace};

const OFFERED: &str = "the provider stopped exposing an optional trait";

/// Forwards everything to the provider under test, including `Debug`, which cases search for
/// secrets.
pub(crate) struct Monitored {
    provider: Arc<dyn LockProvider>,
    monitor: Arc<Monitor>,
    namespace: Namespace,
}

impl Monitored {
    pub(crate) fn wrap(
        provider: Arc<dyn LockProvider>,
        monitor: &Arc<Monitor>,
        namespace: Namespace,
    ) -> Arc<dyn LockProvider> {
        Arc::new(Self { provider, monitor: Arc::clone(monitor), namespace })
    }
}

#[deny(clippy::missing_trait_methods)]
impl LockProvider for Monitored {
    fn info(&self) -> &ProviderInfo {
        self.provider.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(MonitoredLock {
            lock: self.provider.lock(claim.clone()),
            claim,
            monitor: Arc::clone(&self.monitor),
            namespace: self.namespace,
            may_resend: self.info().may_resend(),
        })
    }

    forward!(|this| this.provider => Values, Examine);
    forward!(|this| this.provider => intercept Inspect, List, Revoke, RenewBatch, Batch);
}

#[async_trait]
impl Inspect for Monitored {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        self.monitor.timed(self.provider.as_inspect().expect(OFFERED).inspect(key)).await
    }
}

#[async_trait]
impl List for Monitored {
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        self.monitor.timed(self.provider.as_list().expect(OFFERED).list(prefix, page)).await
    }
}

#[async_trait]
impl Revoke for Monitored {
    async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
        let revoke = self.provider.as_revoke().expect(OFFERED).revoke(key, fencing);
        self.monitor.during(Disturbance::Expire(key.clone()), self.monitor.timed(revoke)).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl RenewBatch for Monitored {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        let send = |claim: &Claim| {
            self.monitor.send(self.namespace, claim, Op::Renew(claim.ttl().as_duration()))
        };
        let sent: Vec<_> = claims.iter().map(send).collect();
        let grants = self.provider.as_renew_batch().expect(OFFERED).renew_batch(claims).await?;
        for (request, grant) in sent.into_iter().zip(&grants) {
            // A batch may leave any claim unconfirmed (guarantee T3).
            request.finish(grant.map_or(Reply::Inconclusive, |grant| Reply::Holds(grant.fencing)));
        }
        Ok(grants)
    }

    fn group(&self, key: &LockKey) -> u64 {
        self.provider.as_renew_batch().expect(OFFERED).group(key)
    }

    fn shard(&self, key: &LockKey) -> u64 {
        self.provider.as_renew_batch().expect(OFFERED).shard(key)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Batch for Monitored {
    fn has_slow_grants(&self) -> bool {
        self.provider.as_batch().is_some_and(Batch::has_slow_grants)
    }

    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        let send = |operation: &BatchOperation| match operation {
            BatchOperation::Acquire(claim) => self.monitor.send(self.namespace, claim, Op::Acquire),
            BatchOperation::Release(claim) => self.monitor.send(self.namespace, claim, Op::Release),
        };
        let sent: Vec<_> = batch.iter().map(send).collect();
        let responses = self.provider.as_batch().expect(OFFERED).apply_batch(batch).await?;
        for (request, response) in sent.into_iter().zip(&responses) {
            request.finish(match response {
                Some(BatchResponse::Granted(grant)) => Reply::Holds(grant.fencing),
                Some(BatchResponse::Held(_)) => Reply::DoesNotHold,
                Some(BatchResponse::Released) => Reply::Released,
                None => Reply::Inconclusive,
            });
        }
        Ok(responses)
    }
}

impl fmt::Debug for Monitored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.provider.fmt(f)
    }
}

struct MonitoredLock {
    lock: Arc<dyn Lock>,
    claim: Claim,
    monitor: Arc<Monitor>,
    namespace: Namespace,
    may_resend: bool,
}

impl MonitoredLock {
    fn send(&self, op: Op) -> InFlight<'_> {
        self.monitor.send(self.namespace, &self.claim, op)
    }

    async fn attempt(
        &self,
        op: Op,
        request: impl Future<Output = Result<Attempt>>,
    ) -> Result<Attempt> {
        let sent = self.send(op);
        let attempt = request.await?;
        sent.finish(match &attempt {
            Attempt::Granted(grant) => Reply::Holds(grant.fencing),
            Attempt::Held(_) => Reply::DoesNotHold,
            _ => Reply::Inconclusive,
        });
        Ok(attempt)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Lock for MonitoredLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.attempt(Op::Acquire, async { self.lock.try_acquire().await }).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        let sent = self.send(Op::Renew(ttl.as_duration()));
        let renewal = self.lock.renew(ttl).await?;
        sent.finish(match &renewal {
            Renewal::Renewed(grant) => Reply::Holds(grant.fencing),
            Renewal::Lost => Reply::DoesNotHold,
        });
        Ok(renewal)
    }

    async fn release(&self) -> Result<Release> {
        let sent = self.send(Op::Release);
        let release = self.lock.release().await?;
        sent.finish(match release {
            Release::Released | Release::Contested => Reply::Released,
            // The response may belong to a second copy of the request.
            Release::NotHeld if !self.may_resend => Reply::DoesNotHold,
            _ => Reply::Inconclusive,
        });
        Ok(release)
    }

    fn has_met_rival(&self) -> bool {
        self.lock.has_met_rival()
    }

    forward!(|this| this.lock => intercept Hints, Queue, HandOver, FencingFloor);
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Hints for MonitoredLock {
    async fn subscribe(&self) -> Result<Subscription> {
        self.monitor.record_subscription();
        self.monitor.timed(self.lock.as_hints().expect(OFFERED).subscribe()).await
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        let hints = self.lock.as_hints().expect(OFFERED);
        self.attempt(Op::Acquire, async { hints.try_acquire_or_listen().await }).await
    }
}

#[async_trait]
impl Queue for MonitoredLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        let queue = self.lock.as_queue().expect(OFFERED);
        self.attempt(Op::Enqueue, async { queue.try_acquire_or_enqueue().await }).await
    }
}

#[async_trait]
impl FencingFloor for MonitoredLock {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        self.monitor.record_raise(self.namespace, self.claim.key());
        let above = self.lock.as_fencing_floor().expect(OFFERED);
        self.attempt(Op::Acquire, async { above.try_acquire_above(floor).await }).await
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        self.monitor.record_raise(self.namespace, self.claim.key());
        let sent = self.send(Op::Raise);
        let raised = self.lock.as_fencing_floor().expect(OFFERED).raise(to).await?;
        sent.finish(if raised.is_some() { Reply::Holds(raised) } else { Reply::Inconclusive });
        Ok(raised)
    }
}

#[async_trait]
impl HandOver for MonitoredLock {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        let giver = self.send(Op::Release);
        let receiver = self.monitor.send(self.namespace, next, Op::Receive);
        let transfer = self.lock.as_hand_over().expect(OFFERED).hand_over(next).await?;
        // A repeated hand-over succeeds although the giver no longer holds the key.
        giver.finish(Reply::Inconclusive);
        receiver.finish(match &transfer {
            Transfer::Granted { grant, .. } => Reply::Holds(grant.fencing),
            _ => Reply::Inconclusive,
        });
        Ok(transfer)
    }
}

impl fmt::Debug for MonitoredLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lock.fmt(f)
    }
}
