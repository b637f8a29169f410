//! A provider wrapper that injects scripted faults into calls.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use lock_core::__private::spawn;
use lock_core::backend::{
    Attempt, Batch, Claim, Examine, FencingFloor, Finding, HandOver, Hints, Inspect, List, Page,
    ProviderInfo, Queue, Release, RenewBatch, Renewal, Revoke, Subscription, Transfer, Ttl,
    ValueWrite, Values, Verb,
};
use lock_core::clock::{Clock, SystemClock};
use lock_core::{
    Error, ErrorKind, FencedValue, FencingToken, Lock, LockKey, LockProvider, Occupancy, Result,
    ValueSnapshot, ValueVersion, forward,
};
use tokio::sync::oneshot;

use super::script::{Fault, Faults};

/// A provider that injects the faults from a [`Faults`] script. Created by [`Faults::around`].
pub struct Faulty<P> {
    provider: Arc<P>,
    faults: Faults,
    clock: Arc<dyn Clock>,
}

impl Faults {
    /// Wraps a provider so that this script's faults are injected into its calls.
    pub fn around<P: LockProvider>(&self, provider: P) -> Faulty<P> {
        let clock = provider.info().clock().cloned().unwrap_or_else(|| Arc::new(SystemClock));
        Faulty { provider: Arc::new(provider), faults: self.clone(), clock }
    }
}

#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> LockProvider for Faulty<P> {
    fn info(&self) -> &ProviderInfo {
        self.provider.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(FaultyLock {
            key: claim.key().clone(),
            lock: self.provider.lock(claim),
            calls: self.calls(),
        })
    }

    /// Batching is disabled so that each renewal is a separate scripted call.
    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        None
    }

    /// Likewise for acquisitions and releases.
    fn as_batch(&self) -> Option<&dyn Batch> {
        None
    }

    // Intercept every optional trait, or it would keep responding while the store is down.
    forward!(|this| this.provider => intercept Inspect, List, Revoke, Values, Examine);
}

// Calls are logged by key, and these two concern no single key. Only an outage affects them.
#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> List for Faulty<P> {
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        self.faults.require_up()?;
        self.provider.as_list().ok_or_else(missing_trait)?.list(prefix, page).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> Examine for Faulty<P> {
    async fn examine(&self) -> Result<Vec<Finding>> {
        self.faults.require_up()?;
        self.provider.as_examine().ok_or_else(missing_trait)?.examine().await
    }
}

impl<P> Faulty<P> {
    fn calls(&self) -> Calls {
        Calls { faults: self.faults.clone(), clock: Arc::clone(&self.clock) }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> Values for Faulty<P> {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        let provider = Arc::clone(&self.provider);
        let owned_key = key.clone();
        let request = async move {
            provider.as_values().ok_or_else(missing_trait)?.read_value(&owned_key).await
        };
        self.calls().call(Verb::ReadValue, key, request).await
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<ValueWrite> {
        let provider = Arc::clone(&self.provider);
        let owned_key = key.clone();
        let new = new.clone();
        let request = async move {
            let values = provider.as_values().ok_or_else(missing_trait)?;
            values.swap_value(&owned_key, expected, &new, ttl).await
        };
        self.calls().call(Verb::WriteValue, key, request).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> Revoke for Faulty<P> {
    async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
        let provider = Arc::clone(&self.provider);
        let owned_key = key.clone();
        let request = async move {
            provider.as_revoke().ok_or_else(missing_trait)?.revoke(&owned_key, fencing).await
        };
        self.calls().call(Verb::Revoke, key, request).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> Inspect for Faulty<P> {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        let provider = Arc::clone(&self.provider);
        let owned_key = key.clone();
        let request = async move {
            provider.as_inspect().ok_or_else(missing_trait)?.inspect(&owned_key).await
        };
        self.calls().call(Verb::Inspect, key, request).await
    }
}

/// Builds the error for a wrapped provider that stopped exposing an optional trait, in violation of
/// the contract.
fn missing_trait() -> Error {
    Error::new(ErrorKind::Unsupported, "the wrapped provider has lost an optional trait")
}

impl<P: LockProvider> fmt::Debug for Faulty<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Faulty").field(&self.provider).finish()
    }
}

struct FaultyLock {
    key: LockKey,
    lock: Arc<dyn Lock>,
    calls: Calls,
}

/// Records calls and injects their faults.
struct Calls {
    faults: Faults,
    clock: Arc<dyn Clock>,
}

impl fmt::Debug for FaultyLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FaultyLock").field(&self.lock).finish()
    }
}

impl Calls {
    async fn call<T, F>(&self, verb: Verb, key: &LockKey, request: F) -> Result<T>
    where
        T: fmt::Debug + Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (index, fault) = self.faults.begin(verb, key, self.clock.now());
        let response = self.inject(fault, Box::pin(request)).await;
        self.faults.finish(index, &response);
        response
    }

    #[allow(clippy::panic, reason = "the script asked for a panic")]
    async fn inject<T: Send + 'static>(
        &self,
        fault: Option<Fault>,
        request: Pin<Box<dyn Future<Output = Result<T>> + Send>>,
    ) -> Result<T> {
        match fault {
            None | Some(Fault::EndSubscription | Fault::MuteSubscription) => request.await,
            Some(Fault::Fail(error)) => Err(error),
            Some(Fault::LoseAnswer) => {
                request.await?;
                Err(Error::new(ErrorKind::Unavailable, "injected: the response was lost"))
            }
            Some(Fault::DelayAnswer(delay)) => {
                let response = request.await;
                self.clock.sleep(delay).await;
                response
            }
            Some(Fault::Late(delay)) => {
                // The request runs in a task, so that it arrives even if the caller gives up.
                let timer = self.clock.sleep(delay);
                let (sender, late) = oneshot::channel();
                spawn(async move {
                    timer.await;
                    let _ = sender.send(request.await);
                });
                late.await.unwrap_or_else(|gone| {
                    let message = "injected: the late call never finished";
                    Err(Error::new(ErrorKind::Unavailable, message).with_source(gone))
                })
            }
            Some(Fault::Panic) => panic!("injected"),
        }
    }
}

impl FaultyLock {
    async fn call<T, F>(&self, verb: Verb, request: impl FnOnce(Arc<dyn Lock>) -> F) -> Result<T>
    where
        T: fmt::Debug + Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        self.calls.call(verb, &self.key, request(Arc::clone(&self.lock))).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Lock for FaultyLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.call(Verb::TryAcquire, |lock| async move { lock.try_acquire().await }).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.call(Verb::Renew, move |lock| async move { lock.renew(ttl).await }).await
    }

    async fn release(&self) -> Result<Release> {
        self.call(Verb::Release, |lock| async move { lock.release().await }).await
    }

    fn has_met_rival(&self) -> bool {
        self.lock.has_met_rival()
    }

    forward!(|this| this.lock => intercept Hints, Queue, HandOver, FencingFloor);
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Hints for FaultyLock {
    async fn subscribe(&self) -> Result<Subscription> {
        let Calls { faults, clock } = &self.calls;
        let (index, fault) = faults.begin(Verb::Subscribe, &self.key, clock.now());
        let response = match fault {
            Some(Fault::EndSubscription) => Ok(Subscription::channel().1),
            Some(Fault::MuteSubscription) => Ok(faults.mute()),
            other => {
                let lock = Arc::clone(&self.lock);
                let request =
                    async move { lock.as_hints().ok_or_else(missing_trait)?.subscribe().await };
                self.calls.inject(other, Box::pin(request)).await
            }
        };
        faults.finish(index, &response);
        response
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        self.call(Verb::TryAcquire, |lock| async move {
            lock.as_hints().ok_or_else(missing_trait)?.try_acquire_or_listen().await
        })
        .await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Queue for FaultyLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        self.call(Verb::TryAcquire, |lock| async move {
            lock.as_queue().ok_or_else(missing_trait)?.try_acquire_or_enqueue().await
        })
        .await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl HandOver for FaultyLock {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        let next = next.clone();
        self.call(Verb::HandOver, |lock| async move {
            lock.as_hand_over().ok_or_else(missing_trait)?.hand_over(&next).await
        })
        .await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl FencingFloor for FaultyLock {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        self.call(Verb::TryAcquire, move |lock| async move {
            lock.as_fencing_floor().ok_or_else(missing_trait)?.try_acquire_above(floor).await
        })
        .await
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        self.call(Verb::Raise, move |lock| async move {
            lock.as_fencing_floor().ok_or_else(missing_trait)?.raise(to).await
        })
        .await
    }
}
