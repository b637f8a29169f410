//! The optional trait for reporting who holds a key.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;

use super::{Limit, Mode};
use crate::error::Result;
use crate::value::{FencingToken, LockKey, Metadata, OwnerFingerprint};

/// Reports who holds a key (guarantee I1).
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_core::*; pub use lock_memory as memory; }
/// use leasehold::backend::Claim;
/// use leasehold::{LockKey, LockProvider};
/// use std::time::Duration;
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// let provider = leasehold::memory::MemoryProvider::new();
/// let claim = Claim::mint("invoice/42", Duration::from_secs(30))?;
/// let owner = claim.owner_token().fingerprint();
/// let _ = provider.lock(claim).try_acquire().await?;
///
/// let inspect = provider.as_inspect().expect("supported by this store");
/// let occupancy = inspect.inspect(&LockKey::new("invoice/42")?).await?;
/// assert_eq!(occupancy.holder().map(|holder| holder.owner()), Some(owner));
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[async_trait]
pub trait Inspect: Send + Sync {
    /// Returns the holders of a key, without side effects.
    ///
    /// The result may include an owner whose acquisition is still in flight, and whose fencing
    /// token may therefore still increase.
    ///
    /// # Errors
    ///
    /// Returns any error from the store. A free key is not an error.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, since it only reads.
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy>;
}

/// The holders of a key, and the number of claims waiting for it.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::Occupancy;
///
/// fn print(occupancy: &Occupancy) {
///     for holder in occupancy.holders() {
///         println!("{} has {:?} left", holder.owner(), holder.remaining());
///     }
///     println!("{} holding, {:?} waiting", occupancy.live(), occupancy.waiting());
/// }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Occupancy {
    holders: Vec<Holder>,
    live: usize,
    waiting: Option<usize>,
}

impl Occupancy {
    /// The maximum number of holders listed: 64. [`live`](Self::live) still counts all of them.
    pub const MOST_LISTED: usize = 64;

    /// Describes a free key.
    pub fn free() -> Self {
        Self::default()
    }

    /// Describes a key with a single holder.
    pub fn held_by(holder: Holder) -> Self {
        Self { holders: vec![holder], live: 1, waiting: None }
    }

    /// Sets the total number of holders, for stores that count more than they list.
    #[must_use]
    pub fn with_live(mut self, live: usize) -> Self {
        self.live = live;
        self
    }

    /// Sets the number of claims, across all clients, that are waiting for the key in the store.
    #[must_use]
    pub fn with_waiting(mut self, waiting: impl Into<Option<usize>>) -> Self {
        self.waiting = waiting.into();
        self
    }

    /// Returns `true` if the key has no holders.
    pub fn is_free(&self) -> bool {
        self.live == 0
    }

    /// Returns the holder, or the first one if there are several.
    pub fn holder(&self) -> Option<&Holder> {
        self.holders.first()
    }

    /// Returns the listed holders. See [`live`](Self::live) for the total, which may be larger.
    pub fn holders(&self) -> &[Holder] {
        &self.holders
    }

    /// Returns the total number of holders.
    pub fn live(&self) -> usize {
        self.live
    }

    /// Returns the semaphore limits under which the listed holders were granted their permits.
    ///
    /// More than one limit means that clients disagree, for example during a deployment that
    /// changes the limit (guarantee P2).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let _old = locks.semaphore("uploads", 3).acquire().await?;
    /// let _new = locks.semaphore("uploads", 5).acquire().await?;
    /// let limits = locks.inspect("uploads").await?.limits();
    /// assert!(limits.iter().map(|limit| limit.get()).eq([3, 5]));
    /// # Ok(())
    /// # }
    /// ```
    #[inline] // so that only its callers compile the set
    pub fn limits(&self) -> BTreeSet<Limit> {
        self.holders.iter().filter_map(|holder| holder.mode.limit()).collect()
    }

    /// Returns how many claims are waiting for the key in the store, or `None` if the store does
    /// not report this.
    ///
    /// All of a client's waiters may appear as a single claim; see [`Fairness`](crate::Fairness).
    /// Waiters whose process has exited may still be counted until the key is released.
    pub fn waiting(&self) -> Option<usize> {
        self.waiting
    }
}

/// Collects the holders of a key, listing the first [`MOST_LISTED`](Occupancy::MOST_LISTED) and
/// counting all of them.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::{Holder, Occupancy, OwnerFingerprint};
///
/// let readers = (0..100).map(|n| Holder::new(OwnerFingerprint::from_u64(n)));
/// let occupancy: Occupancy = readers.collect();
/// assert_eq!((occupancy.live(), occupancy.holders().len()), (100, Occupancy::MOST_LISTED));
/// ```
impl FromIterator<Holder> for Occupancy {
    fn from_iter<I: IntoIterator<Item = Holder>>(all: I) -> Self {
        let mut all = all.into_iter();
        let holders: Vec<_> = all.by_ref().take(Self::MOST_LISTED).collect();
        Self { live: holders.len() + all.count(), holders, waiting: None }
    }
}

/// A current holder of a key.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::{FencingToken, Holder, Metadata, OwnerToken};
/// use std::time::Duration;
///
/// let holder = Holder::new(OwnerToken::mint()?.fingerprint())
///     .with_metadata(Metadata::new("worker-7")?)
///     .with_remaining(Duration::from_secs(12))
///     .with_fencing(FencingToken::new(34));
/// println!("{} ({})", holder.owner(), holder.metadata());
/// let foreign = Holder::foreign(b"another library's lock value");
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    owner: OwnerFingerprint,
    mode: Mode,
    seat: Option<u32>,
    metadata: Metadata,
    remaining: Option<Duration>,
    fencing: Option<FencingToken>,
    acquired_at: Option<SystemTime>,
    foreign: bool,
}

impl Holder {
    /// Creates an exclusive holder with only a fingerprint.
    pub fn new(owner: OwnerFingerprint) -> Self {
        Self {
            owner,
            mode: Mode::Exclusive,
            seat: None,
            metadata: Metadata::default(),
            remaining: None,
            fencing: None,
            acquired_at: None,
            foreign: false,
        }
    }

    /// Creates a holder that belongs to another lock library, from the value it stored.
    ///
    /// Pass an empty slice if the value cannot be read.
    pub fn foreign(value: &[u8]) -> Self {
        Self { foreign: true, ..Self::new(OwnerFingerprint::from_bytes(value)) }
    }

    /// Sets the mode. The default is exclusive.
    #[must_use]
    pub fn with_mode(mut self, mode: Mode) -> Self {
        self.mode = mode;
        self
    }

    /// Sets a permit's seat.
    #[must_use]
    pub fn with_seat(self, seat: impl Into<Option<u32>>) -> Self {
        Self { seat: seat.into(), ..self }
    }

    /// Sets the holder's metadata.
    #[must_use]
    pub fn with_metadata(mut self, metadata: Metadata) -> Self {
        self.metadata = metadata;
        self
    }

    /// Sets the time left on the lease.
    #[must_use]
    pub fn with_remaining(mut self, remaining: impl Into<Option<Duration>>) -> Self {
        self.remaining = remaining.into();
        self
    }

    /// Sets the grant's fencing token.
    #[must_use]
    pub fn with_fencing(mut self, fencing: impl Into<Option<FencingToken>>) -> Self {
        self.fencing = fencing.into();
        self
    }

    /// Sets the time at which the holder acquired the lock, by its own clock.
    #[must_use]
    pub fn with_acquired_at(mut self, time: impl Into<Option<SystemTime>>) -> Self {
        self.acquired_at = time.into();
        self
    }

    /// Returns a hash of the owner token, or of the value that another library stored.
    pub fn owner(&self) -> OwnerFingerprint {
        self.owner
    }

    /// Returns the grant's mode: exclusive, shared, or one permit of a semaphore.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns a permit's [seat](crate::Lease::seat), if the store reports it.
    ///
    /// PostgreSQL does so only in a [listing](crate::LockClient::list).
    pub fn seat(&self) -> Option<u32> {
        self.seat
    }

    /// Returns the holder's metadata.
    ///
    /// **Treat it as untrusted**, since any process with write access to the store could have
    /// written it.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Returns the time left on the lease.
    ///
    /// Returns `None` if the lease never expires or the store does not report this.
    pub fn remaining(&self) -> Option<Duration> {
        self.remaining
    }

    /// Returns `true` if the holder belongs to another lock library.
    ///
    /// Such a holder has no metadata or fencing token.
    pub fn is_foreign(&self) -> bool {
        self.foreign
    }

    /// Returns the grant's fencing token, or `None` if the store is not certain of it.
    pub fn fencing(&self) -> Option<FencingToken> {
        self.fencing
    }

    /// Returns the time at which the holder acquired the lock, by its own clock, if the store
    /// records it.
    ///
    /// etcd does, because it has no timestamps of its own. On most other stores, the fencing token
    /// is the store's time of the grant in microseconds. Use either one only for display.
    pub fn acquired_at(&self) -> Option<SystemTime> {
        self.acquired_at
    }
}
