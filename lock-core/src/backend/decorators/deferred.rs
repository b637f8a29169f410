//! A provider that connects on its first request, so it can be created while its store is down.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use tokio::time::Instant;

use crate::__transport::LoginStatus;
use crate::backend::{
    Attempt, Batch, Capabilities, Capability, Claim, Effect, Examine, FencingFloor, Finding,
    HandOver, Hints, Inspect, List, Lock, LockProvider, ProviderFactory, ProviderInfo, ProviderUrl,
    Queue, Release, RenewBatch, Renewal, Revoke, Values,
};
use crate::error::{Error, ErrorKind, Result};
use crate::value::Ttl;

/// A provider that connects on its first request. Because a provider's capabilities never change,
/// it offers only those derived from the URL, even after connecting.
#[derive(Debug)]
pub(crate) struct Deferred {
    info: ProviderInfo,
    offered: Capabilities,
    store: Arc<Store>,
}

/// The store's address, and its provider once connected.
#[derive(Debug)]
struct Store {
    factory: Arc<dyn ProviderFactory>,
    url: ProviderUrl,
    provider: OnceLock<Arc<dyn LockProvider>>,
    /// Held while connecting, so that concurrent requests share one connection attempt.
    connect_lock: Arc<tokio::sync::Mutex<Option<Failure>>>,
    login: LoginStatus,
}

/// The last attempt to connect, whose error says how long the store has asked to be left alone.
#[derive(Debug)]
struct Failure {
    error: Error,
    at: Instant,
}

/// Whether a request may connect during a pause that the store has asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pause {
    Obey,
    Ignore,
}

impl Deferred {
    /// Creates the provider from the result of [`ProviderFactory::describe`].
    pub(crate) fn new(
        factory: &Arc<dyn ProviderFactory>,
        url: ProviderUrl,
        (info, offered): (ProviderInfo, Capabilities),
    ) -> Self {
        // Lets a quorum recognize this provider twice even if the factory names no store.
        static CREATED: AtomicU64 = AtomicU64::new(0);
        let info = info.with_store_alias(("deferred", CREATED.fetch_add(1, Ordering::Relaxed)));

        let tickets = info.hands_over_tickets_only().then_some(Capability::HandOver);
        let offered = offered.iter().chain(tickets).collect();
        let store = Store {
            factory: Arc::clone(factory),
            url,
            provider: OnceLock::new(),
            connect_lock: Arc::default(),
            login: LoginStatus::default(),
        };
        Self { info, offered, store: Arc::new(store) }
    }
}

impl Store {
    /// Returns the provider, connecting first if necessary. An error means that nothing was sent.
    ///
    /// Connecting continues if the caller gives up, because it may take longer than a request's
    /// timeout.
    async fn connected(self: &Arc<Self>, pause: Pause) -> Result<Arc<dyn LockProvider>> {
        if let Some(provider) = self.provider.get() {
            return Ok(Arc::clone(provider));
        }

        self.login.attach_to_request();

        // Another caller may connect while this one waits for the lock.
        let mut last_failure = Arc::clone(&self.connect_lock).lock_owned().await;
        if let Some(provider) = self.provider.get() {
            return Ok(Arc::clone(provider));
        }

        if let Some(Failure { error, at }) = &*last_failure {
            let left = error.store_pause().saturating_sub(at.elapsed());
            if pause == Pause::Obey && !left.is_zero() {
                return Err(error.clone().with_store_pause(left).with_effect(Effect::NotApplied));
            }
        }

        let store = Arc::clone(self);
        let connecting = tokio::spawn(async move {
            let connected = store.login.scope(store.factory.connect(&store.url)).await;
            let connected = connected.map_err(|error| store.url.explain(error));
            let provider = connected.inspect_err(|error| {
                *last_failure = Some(Failure { error: error.clone(), at: Instant::now() });
            })?;
            Ok(Arc::clone(store.provider.get_or_init(|| provider)))
        });

        let connected = connecting.await.unwrap_or_else(|error| {
            let message = "the task connecting to the store was aborted or panicked";
            Err(Error::new(ErrorKind::Unavailable, message).with_source(error))
        });
        connected.map_err(|error| error.with_effect(Effect::NotApplied))
    }
}

#[deny(clippy::missing_trait_methods)]
impl LockProvider for Deferred {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        let store = Arc::clone(&self.store);
        let offered = self.offered;
        Arc::new(DeferredLock { store, offered, claim, lock: OnceLock::new() })
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        self.offered.has(Capability::Inspect).then_some(self)
    }

    fn as_list(&self) -> Option<&dyn List> {
        self.offered.has(Capability::List).then_some(self)
    }

    /// There is nothing to renew before the provider has connected.
    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        self.store.provider.get()?.as_renew_batch()
    }

    fn as_batch(&self) -> Option<&dyn Batch> {
        self.store.provider.get()?.as_batch()
    }

    fn as_revoke(&self) -> Option<&dyn Revoke> {
        self.offered.has(Capability::Revoke).then_some(self)
    }

    fn as_values(&self) -> Option<&dyn Values> {
        self.offered.has(Capability::Values).then_some(self)
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        Some(self)
    }
}

forward! {
    impl Inspect, List, Revoke, Values for Deferred:
    |this| this.store.connected(Pause::Obey).await?, else missing_capability()
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Examine for Deferred {
    async fn examine(&self) -> Result<Vec<Finding>> {
        match self.store.connected(Pause::Obey).await?.as_examine() {
            Some(examine) => examine.examine().await,
            None => Ok(Vec::new()),
        }
    }
}

/// Builds the error for a capability that the store turns out to lack. `Denied` makes the client
/// fall back to working without it.
fn missing_capability() -> Error {
    Error::new(ErrorKind::Denied, "the store lacks a capability that its URL implied")
}

/// A claim that is bound to the store once the provider has connected.
#[derive(Debug)]
struct DeferredLock {
    store: Arc<Store>,
    offered: Capabilities,
    claim: Claim,
    lock: OnceLock<Arc<dyn Lock>>,
}

impl DeferredLock {
    /// Returns the lock, connecting first if necessary.
    async fn connected(&self, pause: Pause) -> Result<&dyn Lock> {
        let provider = self.store.connected(pause).await?;
        Ok(&**self.lock.get_or_init(|| provider.lock(self.claim.clone())))
    }

    fn offers(&self, one: Capability) -> Option<&Self> {
        self.offered.has(one).then_some(self)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Lock for DeferredLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.connected(Pause::Obey).await?.try_acquire().await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.connected(Pause::Ignore).await?.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        // Until the provider has connected, a new owner holds nothing, so this is only an undo.
        let pause = if self.claim.has_new_owner() { Pause::Obey } else { Pause::Ignore };
        self.connected(pause).await?.release().await
    }

    fn has_met_rival(&self) -> bool {
        self.lock.get().is_some_and(|lock| lock.has_met_rival())
    }

    fn as_hints(&self) -> Option<&dyn Hints> {
        self.offers(Capability::Hints).map(|own| own as _)
    }

    fn as_queue(&self) -> Option<&dyn Queue> {
        self.offers(Capability::Queue).map(|own| own as _)
    }

    fn as_hand_over(&self) -> Option<&dyn HandOver> {
        self.offers(Capability::HandOver).map(|own| own as _)
    }

    fn as_fencing_floor(&self) -> Option<&dyn FencingFloor> {
        self.offers(Capability::FencingFloor).map(|own| own as _)
    }
}

forward! {
    impl Hints, Queue, HandOver, FencingFloor for DeferredLock:
    |this| this.connected(Pause::Obey).await?, else missing_capability()
}
