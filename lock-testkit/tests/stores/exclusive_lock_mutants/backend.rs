//! A simple lock store made of tables behind a mutex. It is correct unless a bug is injected.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use lock_core::backend::{Claim, Inspect, ProviderInfo, SignalSender, Ttl};
use lock_core::clock::{Clock, Moment, TokioClock};
use lock_core::{
    Error, ErrorKind, FencingToken, Lock, LockKey, LockProvider, Metadata, Occupancy, OwnerToken,
    Result,
};

use super::bug::Bug;
use super::queue::WaitQueue;
use super::verdict::between_steps;

#[derive(Debug)]
pub(crate) struct BuggyStore {
    info: ProviderInfo,
    prefix: &'static str,
    shared: Arc<Shared>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) bug: Option<Bug>,
    pub(crate) clock: TokioClock,
    pub(crate) tables: Mutex<Tables>,
}

/// The store's state. Every row name starts with the provider's prefix.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    pub(crate) leases: HashMap<String, Lease>,
    pub(crate) metadata: HashMap<String, Metadata>,
    /// Each key's latest fencing token, which belongs to its current holder.
    pub(crate) counters: HashMap<String, u64>,
    /// The expiry of each tombstone, by key and owner.
    pub(crate) tombstones: HashMap<(String, OwnerToken), Moment>,
    /// The owner that last handed each key over. Only mutants read it.
    pub(crate) former: HashMap<String, OwnerToken>,
    pub(crate) listeners: HashMap<String, Vec<(OwnerToken, SignalSender)>>,
    pub(crate) queues: HashMap<String, WaitQueue>,
    /// The number of renewals of each key. Only mutants read it.
    pub(crate) renewals: HashMap<String, usize>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    pub(crate) owner: OwnerToken,
    pub(crate) expires_at: Moment,
}

impl BuggyStore {
    pub(crate) fn new(bug: Option<Bug>) -> Self {
        let clock = TokioClock::new();
        let info = ProviderInfo::new("buggy")
            .with_fencing(bug != Some(Bug::UndeclaredTokens))
            .with_metadata(true)
            .with_server_clock(true);
        let shared = Shared { bug, clock, tables: Mutex::default() };
        Self { info: info.with_clock(Arc::new(clock)), prefix: "", shared: Arc::new(shared) }
    }

    fn bind(&self, claim: Claim) -> BuggyLock {
        let prefix = self.prefix;
        let shared = Arc::clone(&self.shared);
        let granted_here = AtomicBool::new(false);
        let enqueued_here = AtomicBool::new(false);
        BuggyLock { claim, prefix, shared, granted_here, enqueued_here }
    }

    /// Returns a provider for the same store with a different prefix.
    pub(crate) fn with_prefix(&self, prefix: &'static str) -> Self {
        Self { info: self.info.clone(), prefix, shared: Arc::clone(&self.shared) }
    }
}

impl LockProvider for BuggyStore {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(self.bind(claim))
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        (self.shared.bug != Some(Bug::InspectNotExposed)).then_some(self as _)
    }
}

#[async_trait]
impl Inspect for BuggyStore {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        let observer = OwnerToken::from_bits([1; 16]);
        let ttl = Ttl::new(Duration::from_secs(30))?;
        let lock = self.bind(Claim::new(key.clone(), observer, ttl));
        let occupancy = lock.holder().await.map_or_else(Occupancy::free, Occupancy::held_by);
        let queue = lock.queue_name();
        if self.shared.bug == Some(Bug::InspectServesTheQueue) && occupancy.is_free() {
            lock.serve(&mut lock.tables(), None);
        }
        let waiting =
            lock.tables().queues.get(&queue).map_or(0, |all| all.waiting(lock.shared.bug));
        Ok(occupancy.with_waiting(waiting))
    }
}

pub(crate) struct BuggyLock {
    pub(crate) claim: Claim,
    pub(crate) prefix: &'static str,
    pub(crate) shared: Arc<Shared>,
    /// Whether this handle acquired the lock. Only mutants read it; the tables are authoritative.
    pub(crate) granted_here: AtomicBool,
    pub(crate) enqueued_here: AtomicBool,
}

/// The result of looking up a key.
pub(crate) struct Found {
    pub(crate) lease: Option<Lease>,
    /// When the stored lease expired, if it has not been removed yet.
    pub(crate) expired_at: Option<Moment>,
    pub(crate) undone: bool,
}

impl BuggyLock {
    pub(crate) fn has(&self, bug: Bug) -> bool {
        self.shared.bug == Some(bug)
    }

    pub(crate) fn tables(&self) -> MutexGuard<'_, Tables> {
        self.shared.tables.lock().unwrap()
    }

    pub(crate) fn now(&self) -> Moment {
        self.shared.clock.now()
    }

    pub(crate) fn owner(&self) -> OwnerToken {
        *self.claim.owner_token()
    }

    pub(crate) fn expires_at(&self, ttl: Ttl) -> Moment {
        let ttl = match self.shared.bug {
            Some(Bug::LeasesNeverExpire) => return Moment::NEVER,
            Some(Bug::TtlHalved) => ttl.as_duration() / 2,
            Some(Bug::TtlInWholeSeconds) => Duration::from_secs(ttl.as_duration().as_secs()),
            Some(Bug::SubsecondTtlNeverExpires) if ttl.as_duration().as_secs() == 0 => {
                return Moment::NEVER;
            }
            Some(Bug::TtlInThirtyTwoBits) => in_thirty_two_bits(ttl.as_duration()),
            _ => ttl.as_duration(),
        };
        self.now().after(ttl)
    }

    pub(crate) fn expiry_in_whole_seconds(&self, ttl: Ttl) -> Moment {
        self.now().after(Duration::from_secs(ttl.as_duration().as_secs()))
    }

    pub(crate) fn is_undone_anywhere(&self, tables: &Tables) -> bool {
        tables.tombstones.keys().any(|(_, owner)| *owner == self.owner())
    }

    pub(crate) fn is_mine(&self, tables: &Tables, lease: &Lease) -> bool {
        let theirs = lease.owner.expose();
        let mine = self.claim.owner_token().expose();
        let metadata = tables.metadata.get(&self.metadata_row(lease.owner));
        match self.shared.bug {
            Some(Bug::OwnerIsTheProcess) => true,
            Some(Bug::OwnerByFirstBytes) => theirs[..16] == mine[..16],
            Some(Bug::OwnerByLastBytes) => theirs[16..] == mine[16..],
            Some(Bug::OwnerFolded) => theirs.eq_ignore_ascii_case(mine),
            Some(Bug::OwnerIncludesMetadata) => {
                theirs == mine && metadata == Some(self.claim.metadata())
            }
            Some(Bug::MetadataMatchesOwner) => {
                theirs == mine
                    || metadata.is_some_and(|metadata| metadata.as_bytes() == mine.as_bytes())
            }
            _ => theirs == mine,
        }
    }

    pub(crate) fn find(&self, tables: &Tables, row: &str, ignores_expiry: bool) -> Found {
        let now = self.now();
        let tombstone = self.tombstone_as_read();
        let undone = tables.tombstones.get(&tombstone).is_some_and(|until| now < *until);
        let zero_owner = OwnerToken::from_bits([0; 16]);
        let exists =
            |lease: &&Lease| !(self.has(Bug::ZeroOwnerMeansFree) && lease.owner == zero_owner);
        let row = tables.leases.get(row).filter(exists);
        let is_live = |lease: &&Lease| now < lease.expires_at || ignores_expiry;
        let expired_at = row.filter(|lease| lease.expires_at <= now).map(|lease| lease.expires_at);
        Found { lease: row.filter(is_live).copied(), expired_at, undone }
    }

    /// If `bug` is injected, reads the key in a separate step before the write, creating a race.
    pub(crate) async fn find_early(&self, bug: Bug) -> Option<Found> {
        if !self.has(bug) {
            return None;
        }
        let found = self.find(&self.tables(), &self.row(), false);
        between_steps().await;
        Some(found)
    }

    pub(crate) fn mint(&self, tables: &mut Tables) -> u64 {
        self.mint_above(tables, None)
    }

    pub(crate) fn mint_above(&self, tables: &mut Tables, floor: Option<FencingToken>) -> u64 {
        let now = u64::try_from(self.now().since_start().as_millis()).unwrap();
        let last = tables.counters.entry(self.counter()).or_default();
        let before = *last;
        *last = if self.has(Bug::TokenIsTheTime) { now + 1 } else { *last + 1 };
        if self.has(Bug::CounterIsAFloat) {
            *last = plus_one_as_a_float(before);
        }
        match (floor.map(FencingToken::as_u64), self.shared.bug) {
            (None, _) | (_, Some(Bug::FloorIsIgnored)) => {}
            (Some(floor), Some(Bug::FloorRepeatsTheLastToken)) => *last = floor.max(before),
            (Some(floor), Some(Bug::FloorIsTheToken)) => *last = floor,
            (Some(floor), _) => *last = floor.max(*last),
        }
        *last
    }

    pub(crate) fn fencing(&self, tables: &Tables) -> Option<FencingToken> {
        FencingToken::new(*tables.counters.get(&self.counter())?)
    }
}

#[allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the lossy casts are the injected bug"
)]
fn plus_one_as_a_float(number: u64) -> u64 {
    (number as f64 + 1.0) as u64
}

pub(crate) fn in_thirty_two_bits(time: Duration) -> Duration {
    Duration::from_millis((time.as_millis() & u128::from(u32::MAX)).try_into().unwrap())
}

pub(crate) fn unavailable(message: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, message)
}
