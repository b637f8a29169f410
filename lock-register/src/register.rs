//! What a store has to offer: reading a record with its version, and writing it if the version is
//! unchanged.

use std::fmt::{self, Debug};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lock_core::Result;
use lock_core::backend::{Examine, Limit};

use crate::records::Records;
use crate::sweep::Sweep;
use crate::time::Time;

/// A store of records, each under a name, that are replaced only if they are unchanged.
///
/// Two methods make a store a backend: [`RegisterProvider`](crate::RegisterProvider) keeps the laws
/// of a lock on top of them.
#[async_trait]
pub trait Register: Debug + Send + Sync + 'static {
    /// The version of a record, such as a number or an ETag.
    type Version: Clone + Debug + Send + Sync + 'static;

    /// Reads a record, and the clocks of the store.
    ///
    /// # For implementors
    ///
    /// * Read where [`swap`](Self::swap) writes, not from a replica that may be behind.
    /// * Read the clocks also if there is no record. Over HTTP, every answer has the header `Date`.
    ///
    /// # Errors
    ///
    /// Any. A read changes nothing.
    async fn read(&self, name: &str) -> Result<Found<Self::Version>>;

    /// Writes a record if the present one has the version `expected`, or if there is none and
    /// `expected` is `None`. Returns whether it did.
    ///
    /// # For implementors
    ///
    /// * It is one atomic step.
    /// * **No two records of a name may have the same version, not even if one of them was deleted before.** A
    ///   counter that begins again at 1 is wrong. [`Write::nonce`] is a version that is always new. A hash of the content
    ///   is one too, because each record contains its nonce.
    /// * Turn off the retries of the driver. If that is impossible, declare them with
    ///   [`ProviderInfo::with_resending`](lock_core::backend::ProviderInfo::with_resending).
    /// * A request that takes effect late does no harm, because its version is gone by then. It only must not
    ///   outlast the record, if the store deletes idle ones. They are kept for a day at least.
    ///
    /// # Errors
    ///
    /// An error whose [`Effect`](lock_core::backend::Effect) is `Unknown` if the record was
    /// written, may have been, or may still be. An error with the effect `NotApplied` only if none
    /// of these is possible.
    async fn swap(
        &self,
        name: &str,
        expected: Option<&Self::Version>,
        new: Write<'_>,
    ) -> Result<bool>;

    /// Reads a record, and writes what `change` makes of it, if it is unchanged until then. Returns
    /// `false` if it was not.
    ///
    /// The default calls [`read`](Self::read) and [`swap`](Self::swap). A store whose requests
    /// block a thread saves time by doing both in one go.
    ///
    /// # Errors
    ///
    /// Those of the two methods.
    async fn update(&self, name: &str, change: Change<Self::Version>) -> Result<bool> {
        let (version, new) = change.apply(self.read(name).await?);
        match &new {
            Some(new) => self.swap(name, version.as_ref(), new.as_write()).await,
            None => Ok(true),
        }
    }

    /// Like [`update`](Self::update), but locks the record first so that it cannot lose a race.
    ///
    /// Compare-and-swap favours the fastest writer, so on a busy key a distant client could lose
    /// every race until its lease expires. The provider therefore switches to this method once a
    /// renewal, release or revocation has lost a race, or an acquisition has lost three. The key's
    /// next few renewals and releases use it from the start. An uncontended key never does.
    ///
    /// The default calls `update`, which is safe but **cannot guarantee progress**. Renewals and
    /// releases then only get a head start: they retry immediately, and afterwards back off a
    /// quarter as long as acquisitions. A holder can still lose its lease if others write the record
    /// more often than once per round trip, so such a store should document that it does not suit
    /// busy shared locks and semaphores.
    ///
    /// # For implementors
    ///
    /// * Lock the record against all other writers, including `swap`, then read it, apply `change`,
    ///   write the result if there is one, and unlock. Return `true` only after the commit.
    /// * Return `false` if nothing was written because of a conflict, such as a deadlock or a
    ///   concurrent insert of a missing record. The provider tries again.
    /// * **The server must release the lock of a client that stalls or disappears**, within a
    ///   documented time, and that client's write must then fail. Dropping the future must release
    ///   the lock too.
    ///
    /// # Errors
    ///
    /// The same as for [`read`](Self::read) and [`swap`](Self::swap).
    async fn update_exclusive(&self, name: &str, change: Change<Self::Version>) -> Result<bool> {
        self.update(name, change).await
    }

    /// Returns what the store can keep.
    fn limits(&self) -> Limits {
        Limits::default()
    }

    /// Returns the trait that lists records, if the store has it.
    fn as_records(&self) -> Option<&dyn Records> {
        None
    }

    /// Returns the trait that reads and writes many records at once, if the store has it.
    fn as_batches(&self) -> Option<&dyn Batches<Self::Version>> {
        None
    }

    /// Returns the store's [`Sweep`] implementation, if it relies on the provider for cleanup.
    fn as_sweep(&self) -> Option<&dyn Sweep<Self::Version>> {
        None
    }

    /// Returns the store's [`Examine`] implementation, if it can check its own configuration.
    fn as_examine(&self) -> Option<&dyn Examine> {
        None
    }
}

/// Reads and writes many records at once. With it, a provider has
/// [`RenewBatch`](lock_core::backend::RenewBatch).
///
/// A call has 1 to [`MAX_BATCH`](lock_core::backend::MAX_BATCH) different names.
#[async_trait]
pub trait Batches<V>: Send + Sync {
    /// Does what [`Register::read`] does, for each name in its order.
    ///
    /// Report a record as absent if its write would have to wait. Its leases are then renewed
    /// alone.
    ///
    /// # Errors
    ///
    /// Any. Reading changes nothing.
    async fn read_all(&self, names: &[&str]) -> Result<Vec<Found<V>>>;

    /// Does what [`Register::swap`] does, for each record. Returns whether **all** were written.
    ///
    /// Otherwise, any of those that were unchanged may have been written.
    ///
    /// # Errors
    ///
    /// Any. The effect is taken as unknown.
    async fn swap_all(&self, replacements: Vec<Replacement<V>>) -> Result<bool>;
}

/// One write of [`Batches::swap_all`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Replacement<V> {
    /// The name of a record that exists.
    pub name: String,
    /// The version that it must still have.
    pub expected: V,
    /// What replaces it.
    pub new: NewRecord,
}

impl<V> Replacement<V> {
    /// Describes a write, for tests of a register.
    pub fn new(name: impl Into<String>, expected: V, new: NewRecord) -> Self {
        Self { name: name.into(), expected, new }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<R: Register + ?Sized> Register for Arc<R> {
    type Version = R::Version;

    async fn read(&self, name: &str) -> Result<Found<Self::Version>> {
        (**self).read(name).await
    }

    async fn swap(
        &self,
        name: &str,
        expected: Option<&Self::Version>,
        new: Write<'_>,
    ) -> Result<bool> {
        (**self).swap(name, expected, new).await
    }

    async fn update(&self, name: &str, change: Change<Self::Version>) -> Result<bool> {
        (**self).update(name, change).await
    }

    async fn update_exclusive(&self, name: &str, change: Change<Self::Version>) -> Result<bool> {
        (**self).update_exclusive(name, change).await
    }

    fn limits(&self) -> Limits {
        (**self).limits()
    }

    fn as_records(&self) -> Option<&dyn Records> {
        (**self).as_records()
    }

    fn as_batches(&self) -> Option<&dyn Batches<Self::Version>> {
        (**self).as_batches()
    }

    fn as_sweep(&self) -> Option<&dyn Sweep<Self::Version>> {
        (**self).as_sweep()
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        (**self).as_examine()
    }
}

/// What [`Register::read`] has found.
#[derive(Clone)]
pub struct Found<V> {
    /// The record and its version, if there is one.
    pub record: Option<(V, Vec<u8>)>,
    /// What the clocks of the store show.
    pub time: Time,
}

impl<V: Debug> Debug for Found<V> {
    /// Leaves the record out, because it has owner tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = self.record.as_ref().map(|(version, _)| version);
        f.debug_struct("Found").field("version", &version).field("time", &self.time).finish()
    }
}

/// What [`Register::swap`] writes.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Write<'a> {
    /// The bytes of the record. They are JSON, so they are also valid text.
    pub record: &'a [u8],
    /// A random number that no other write has. A store without versions of its own can use it as
    /// the version.
    pub nonce: u64,
    /// How long the store has to keep the record, by the clock that leases end by. After that time
    /// without another write, the store can delete it. It can also keep it for ever.
    pub keep: Duration,
}

impl<'a> Write<'a> {
    /// Describes a write, for a test of a register.
    pub fn new(record: &'a [u8], nonce: u64, keep: Duration) -> Self {
        Self { record, nonce, keep }
    }
}

impl Debug for Write<'_> {
    /// Leaves the record out, because it has owner tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { record, nonce, keep } = self;
        let size = record.len();
        f.debug_struct("Write")
            .field("size", &size)
            .field("nonce", nonce)
            .field("keep", keep)
            .finish()
    }
}

/// What [`Register::update`] makes of a record.
pub struct Change<V>(Box<dyn FnOnce(Found<V>) -> Option<NewRecord> + Send>);

impl<V> Change<V> {
    /// Describes a change by a function. It returns the new record, or `None` if nothing is to be
    /// written.
    pub fn new(change: impl FnOnce(Found<V>) -> Option<NewRecord> + Send + 'static) -> Self {
        Self(Box::new(change))
    }
}

impl<V: Clone> Change<V> {
    /// Returns the version of the record that was found, and the new record, if one is to be
    /// written.
    pub fn apply(self, found: Found<V>) -> (Option<V>, Option<NewRecord>) {
        let version = found.record.as_ref().map(|(version, _)| version.clone());
        (version, self.0(found))
    }
}

impl<V> Debug for Change<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Change")
    }
}

/// A [`Write`] that owns its record.
#[derive(Clone)]
pub struct NewRecord {
    record: Vec<u8>,
    nonce: u64,
    keep: Duration,
}

impl NewRecord {
    /// Describes a write. The arguments are the fields of [`Write`].
    pub fn new(record: Vec<u8>, nonce: u64, keep: Duration) -> Self {
        Self { record, nonce, keep }
    }

    /// Returns what [`Register::swap`] takes.
    pub fn as_write(&self) -> Write<'_> {
        Write::new(&self.record, self.nonce, self.keep)
    }
}

impl Debug for NewRecord {
    /// Leaves the record out, because it has owner tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_write().fmt(f)
    }
}

/// What a store can keep.
///
/// # Examples
///
/// ```
/// use lock_register::Limits;
///
/// let limits = Limits::default().with_record(400 * 1024).with_name(200);
/// assert_eq!(limits.name(), 200);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    record: usize,
    holders: Limit,
    name: usize,
}

impl Default for Limits {
    /// Records of 1 MiB, 200 holders per key, and names of 250 bytes. Each request of a holder
    /// writes the records of all.
    fn default() -> Self {
        Self { record: 1 << 20, holders: Limit::new(200).unwrap_or(Limit::MAX), name: 250 }
    }
}

impl Limits {
    /// The shortest limit for names that is accepted.
    pub const SHORTEST_NAME: usize = 64;

    /// Sets the size of the largest record, in bytes.
    #[must_use]
    pub fn with_record(mut self, bytes: usize) -> Self {
        self.record = bytes;
        self
    }

    /// Sets how many readers or permits can hold a key at the same time.
    #[must_use]
    pub fn with_holders(mut self, most: Limit) -> Self {
        self.holders = most;
        self
    }

    /// Sets the length of the longest name, in bytes. It is at least
    /// [`SHORTEST_NAME`](Self::SHORTEST_NAME).
    ///
    /// Names consist of lower-case letters, digits, `-`, `_` and `=`.
    #[must_use]
    pub fn with_name(mut self, bytes: usize) -> Self {
        self.name = bytes.max(Self::SHORTEST_NAME);
        self
    }

    /// Returns the size of the largest record, in bytes.
    pub fn record(&self) -> usize {
        self.record
    }

    /// Returns how many readers or permits can hold a key at the same time.
    pub fn holders(&self) -> Limit {
        self.holders
    }

    /// Returns the length of the longest name, in bytes.
    pub fn name(&self) -> usize {
        self.name
    }
}
