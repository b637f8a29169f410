//! The state that all locks of a provider share.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime};

use lock_core::__transport::Split;
use lock_core::backend::{Effect, Ttl};
use lock_core::{Error, ErrorKind, Result};
use tokio::sync::Semaphore;

use super::pending::{Moves, Strays};
use super::seating::Seating;
use crate::config::EtcdConfig;
use crate::keys::Keys;
use crate::line::{Entry, Line};
use crate::net::proto::{Header, KeyValue, Txn, TxnResponse};
use crate::net::txn::Span;
use crate::net::{Client, Lease};
use crate::record::{Hold, Token};
use crate::waiters::{PLACE_TTL, Waiters};

/// Leaves room for more revisions than a cluster can ever reach.
const MAX_BASE: u64 = 1 << 62;

pub(crate) struct Store {
    pub(crate) client: Arc<Client>,
    pub(crate) keys: Keys,
    pub(super) waiters: Arc<Waiters>,
    pub(super) busy: BusyLocks,
    pub(super) seating: Seating,
    pub(super) strays: Strays,
    pub(super) moves: Moves,
    /// Limits the moves of batches. After a leader change, thousands would otherwise run at once,
    /// and time out with their leases granted but their keys not yet written.
    pub(super) move_slots: Split<Semaphore>,
    /// The lease that new tombstones share, and when it was requested.
    pub(super) tombstone_lease: Mutex<Option<(i64, Instant)>>,
    /// The base of fencing tokens as last read, or zero. Every grant verifies it.
    base: AtomicU64,
}

impl Store {
    pub(crate) fn new(config: &EtcdConfig) -> Result<Self> {
        let keys = Keys::new(&config.prefix);
        Ok(Self {
            client: Arc::new(Client::new(config, keys.base())?),
            keys,
            waiters: Arc::default(),
            busy: BusyLocks::new(),
            seating: Seating::default(),
            strays: Strays::default(),
            moves: Moves::default(),
            move_slots: Split::new(|| Semaphore::new(config.max_requests)),
            tombstone_lease: Mutex::default(),
            base: AtomicU64::new(0),
        })
    }

    /// Reads the base of fencing tokens, which also checks the user's permission.
    pub(crate) async fn prepare(&self) -> Result<Header> {
        let response = self.client.read(self.keys.base().range()).await?;
        self.learn_base(response.kvs.first())?;
        Ok(response.header)
    }

    pub(super) async fn read_line(&self, span: &Span) -> Result<Line> {
        let response = self.client.read(span.range()).await?;
        Ok(Line::new(span, response.header.revision, response.kvs))
    }

    /// Runs a transaction that attaches claims to new leases, which count as strays until there is
    /// a response.
    pub(super) async fn attach(&self, claims: &[(&Span, Lease)], txn: Txn) -> Result<TxnResponse> {
        claims.iter().for_each(|(claim, lease)| self.strays.add(claim, lease.id, lease.seconds));
        let response = self.client.txn(txn).await;
        let is_unused = response.as_ref().is_err_and(|error| error.effect() == Effect::NotApplied);
        for (_, lease) in claims {
            if response.is_ok() || is_unused {
                self.strays.resolve(lease.id);
            }
            if is_unused {
                self.client.discard(lease.id);
            }
        }
        response
    }

    /// Revokes the lease of an entry whose key has been deleted, or has moved to another lease.
    pub(super) async fn dispose_of(&self, entry: &Entry) {
        self.client.dispose_of(entry.lease, entry.hold().map_or(PLACE_TTL, |hold| hold.ttl)).await;
    }

    pub(crate) fn base(&self) -> Option<u64> {
        Some(self.base.load(Ordering::Relaxed)).filter(|base| *base != 0)
    }

    pub(super) fn set_base(&self, base: Option<u64>) {
        self.base.store(base.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns the base for new grants, and a transaction that succeeds only with that base. If
    /// none was `stored` at `revision`, the transaction creates it.
    pub(super) fn on_base(&self, stored: Option<u64>, revision: i64) -> (u64, Txn) {
        let key = self.keys.base();
        let base = stored.unwrap_or_else(|| new_base(revision));
        let txn = match stored {
            Some(_) => Txn::when([key.has_value(base.to_string())], [], []),
            None => Txn::when([key.is_absent()], [key.put(base.to_string(), 0)], []),
        };
        (base, txn)
    }

    /// Parses and remembers the stored base.
    pub(super) fn learn_base(&self, stored: Option<&KeyValue>) -> Result<Option<u64>> {
        let parse = |stored: &KeyValue| {
            let base = str::from_utf8(&stored.value).ok().and_then(|text| text.parse::<u64>().ok());
            // Transactions compare the text, so no other spelling of the number will do.
            let is_valid =
                |base: &u64| (1..MAX_BASE).contains(base) && stored.value == base.to_string();
            base.filter(is_valid).ok_or_else(|| {
                let key = String::from_utf8_lossy(&stored.key);
                let message = format!("`{key}` is not a valid base for fencing tokens; delete it");
                Error::new(ErrorKind::Corrupt, message)
            })
        };
        let base = stored.map(parse).transpose()?;
        self.set_base(base);
        Ok(base)
    }
}

/// A lease that no grant depends on, which is revoked unless a write uses it.
pub(super) struct Spare {
    client: Arc<Client>,
    pub(super) lease: Option<Lease>,
}

impl Spare {
    pub(super) fn new(store: &Store, lease: Option<Lease>) -> Self {
        Self { client: Arc::clone(&store.client), lease }
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        if let Some(lease) = self.lease {
            self.client.discard(lease.id);
        }
    }
}

/// Describes a grant that is about to be written on a new lease.
pub(super) fn new_hold(lease: Lease, token: Token) -> Hold {
    let since = Some(wall_micros() / 1_000);
    Hold { ttl: lease.seconds, term: lease.term, seat: None, token, since }
}

/// Returns a base with which tokens continue from the current time in microseconds.
///
/// Revisions advance more slowly than that, so the tokens exceed those from before a data loss.
fn new_base(revision: i64) -> u64 {
    wall_micros().saturating_sub(revision.unsigned_abs()).clamp(1, MAX_BASE - 1)
}

/// Returns this host's time in microseconds since 1970.
pub(crate) fn wall_micros() -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(now.as_micros()).unwrap_or(u64::MAX)
}

/// Rounds a TTL up to the whole seconds that etcd counts in.
pub(super) fn seconds(ttl: Ttl) -> i64 {
    ttl.as_millis().div_ceil(1_000).cast_signed()
}

/// Remembers, inexactly, which locks had claims when they were last read.
///
/// An attempt normally assumes that its lock is free, which saves a read but wastes three log
/// entries if it is not. On these locks it reads first.
pub(super) struct BusyLocks {
    hasher: RandomState,
    slots: Box<[AtomicU64]>,
}

impl BusyLocks {
    fn new() -> Self {
        Self { hasher: RandomState::new(), slots: (0..1_024).map(|_| AtomicU64::new(0)).collect() }
    }

    pub(super) fn contains(&self, span: &Span) -> bool {
        let (slot, hash) = self.slot(span);
        slot.load(Ordering::Relaxed) == hash
    }

    pub(super) fn set(&self, span: &Span, is_busy: bool) {
        let (slot, hash) = self.slot(span);
        if is_busy {
            slot.store(hash, Ordering::Relaxed);
        } else {
            let _ = slot.compare_exchange(hash, 0, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    fn slot(&self, span: &Span) -> (&AtomicU64, u64) {
        let hash = self.hasher.hash_one(&span.start);
        (&self.slots[usize::from((hash >> 48) as u16) % self.slots.len()], hash)
    }
}
