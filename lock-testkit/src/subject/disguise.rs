//! Runs exclusive claims in another mode: as permits with a limit of 1, or with one reader per key.
//!
//! These claims still exclude each other, so every case for exclusive locks must pass.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use lock_core::__private::locked;
use lock_core::backend::{
    Attempt, Claim, FencingFloor, Grant, HandOver, Hints, Inspect, Limit, List, Mode, Page,
    ProviderInfo, Queue, Release, Renewal, Subscription, Transfer, Ttl, async_trait,
};
use lock_core::{
    FencingToken, Lock, LockKey, LockProvider, Occupancy, OwnerToken, Result, forward,
};

/// The mode that replaces exclusive claims.
#[derive(Clone)]
pub(super) enum Disguise {
    /// Permits of a semaphore with one permit.
    Permits,
    /// The first owner of each key is a reader, and all others stay exclusive.
    OneReader(Arc<Mutex<HashMap<LockKey, OwnerToken>>>),
}

impl Disguise {
    fn mode(&self, claim: &Claim) -> Mode {
        match self {
            Self::Permits => Mode::Permit { of: Limit::new(1).expect("one is in range") },
            Self::OneReader(readers) => {
                let mut readers = locked(readers);
                let reader = readers.entry(claim.key().clone()).or_insert(*claim.owner_token());
                if reader == claim.owner_token() { Mode::Shared } else { Mode::Exclusive }
            }
        }
    }
}

/// A provider that declares only exclusive locks, and changes the mode of each claim.
#[derive(Debug)]
pub(super) struct Disguised {
    provider: Arc<dyn LockProvider>,
    info: ProviderInfo,
    disguise: Disguise,
}

impl Disguised {
    pub(super) fn provider(
        provider: Arc<dyn LockProvider>,
        disguise: &Disguise,
    ) -> Arc<dyn LockProvider> {
        let info = provider.info().clone().with_shared_locks(false).with_semaphores(false);
        Arc::new(Self { provider, info, disguise: disguise.clone() })
    }
}

impl LockProvider for Disguised {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        let claimed = claim.mode();
        let mode = self.disguise.mode(&claim);
        Arc::new(DisguisedLock { lock: self.provider.lock(claim.with_mode(mode)), claimed, mode })
    }

    forward!(|this| this.provider => Revoke, Values);
    forward!(|this| this.provider => intercept Inspect, List);
}

fn undisguised(found: &Occupancy) -> Occupancy {
    let holders = found.holders().iter().cloned();
    let exclusive = holders.map(|holder| holder.with_mode(Mode::Exclusive)).collect::<Occupancy>();
    exclusive.with_live(found.live()).with_waiting(found.waiting())
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl List for Disguised {
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        let mut found = self.provider.as_list().expect(KEPT).list(prefix, page).await?;
        found.held.iter_mut().for_each(|(_, occupancy)| *occupancy = undisguised(occupancy));
        Ok(found)
    }
}

/// Reports every holder as exclusive, which is what the cases expect.
#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Inspect for Disguised {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        let found = self.provider.as_inspect().expect(KEPT).inspect(key).await?;
        Ok(undisguised(&found))
    }
}

/// A lock that removes the seat from its grants, since exclusive grants have none.
#[derive(Debug)]
struct DisguisedLock {
    lock: Arc<dyn Lock>,
    /// The mode before the disguise, which must be exclusive.
    claimed: Mode,
    mode: Mode,
}

fn without_seat(attempt: Attempt) -> Attempt {
    match attempt {
        Attempt::Granted(grant) => Attempt::Granted(Grant::new(grant.fencing)),
        other => other,
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Lock for DisguisedLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.claimed.require_exclusive()?;
        self.lock.try_acquire().await.map(without_seat)
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        Ok(match self.lock.renew(ttl).await? {
            Renewal::Renewed(grant) => Renewal::renewed(grant.fencing),
            Renewal::Lost => Renewal::Lost,
        })
    }

    async fn release(&self) -> Result<Release> {
        self.lock.release().await
    }

    /// A reader cannot hand over its lock.
    fn as_hand_over(&self) -> Option<&dyn HandOver> {
        self.lock.as_hand_over().filter(|_| self.mode.limit().is_some()).map(|_| self as _)
    }

    fn has_met_rival(&self) -> bool {
        self.lock.has_met_rival()
    }

    forward!(|this| this.lock => intercept Hints, Queue, FencingFloor);
}

const KEPT: &str = "the provider stopped exposing an optional trait";

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Hints for DisguisedLock {
    async fn subscribe(&self) -> Result<Subscription> {
        self.lock.as_hints().expect(KEPT).subscribe().await
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        self.lock.as_hints().expect(KEPT).try_acquire_or_listen().await.map(without_seat)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Queue for DisguisedLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        self.lock.as_queue().expect(KEPT).try_acquire_or_enqueue().await.map(without_seat)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl FencingFloor for DisguisedLock {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        let above = self.lock.as_fencing_floor().expect(KEPT);
        above.try_acquire_above(floor).await.map(without_seat)
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        self.lock.as_fencing_floor().expect(KEPT).raise(to).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl HandOver for DisguisedLock {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        let next = next.clone().with_mode(self.mode);
        Ok(match self.lock.as_hand_over().expect(KEPT).hand_over(&next).await? {
            Transfer::Granted { grant, others } => {
                Transfer::Granted { grant: Grant::new(grant.fencing), others }
            }
            other => other,
        })
    }
}

impl fmt::Debug for Disguise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Permits => "Permits",
            Self::OneReader(_) => "OneReader",
        })
    }
}
