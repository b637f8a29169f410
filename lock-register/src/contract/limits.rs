//! A store's size limits.

use lock_core::backend::Limit;

/// A store's size limits.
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
    has_record_locks: bool,
    has_cheap_requests: bool,
}

impl Default for Limits {
    /// Allows records of 1 MiB, names of 250 bytes and 200 holders per key. Holders are limited
    /// because every operation rewrites the entries of all of them.
    fn default() -> Self {
        Self {
            record: 1 << 20,
            holders: Limit::new(200).unwrap_or(Limit::MAX),
            name: 250,
            has_record_locks: false,
            has_cheap_requests: false,
        }
    }
}

impl Limits {
    /// The smallest supported limit on the length of names.
    pub const SHORTEST_NAME: usize = 64;

    /// Sets the maximum size of a record, in bytes.
    #[must_use]
    pub fn with_record(mut self, bytes: usize) -> Self {
        self.record = bytes;
        self
    }

    /// Sets the maximum number of concurrent readers or permits per key.
    #[must_use]
    pub fn with_holders(mut self, max: Limit) -> Self {
        self.holders = max;
        self
    }

    /// Sets the maximum length of a name in bytes, raising it to
    /// [`SHORTEST_NAME`](Self::SHORTEST_NAME) if necessary.
    ///
    /// Names consist of lower-case letters, digits, `-`, `_` and `=`, unless the store chooses its own
    /// [`Names`](crate::Names).
    #[must_use]
    pub fn with_name(mut self, bytes: usize) -> Self {
        self.name = bytes.max(Self::SHORTEST_NAME);
        self
    }

    /// Declares that the store implements [`update_exclusive`](crate::Register::update_exclusive).
    ///
    /// Without that, the waiters' writes could keep a holder from renewing. Waiters therefore stay
    /// out of a key's queue for a while after several have given up, at the cost of their order.
    /// With record locks, they do so only while the queue's latest grant is unconfirmed.
    #[must_use]
    pub fn with_record_locks(mut self, has_them: bool) -> Self {
        self.has_record_locks = has_them;
        self
    }

    pub(crate) fn has_record_locks(&self) -> bool {
        self.has_record_locks
    }

    /// Declares that the store has record locks and large records, and that its requests are fast
    /// and not billed. This is not public API.
    ///
    /// MySQL and SQLite set it. With the queue, their holders hand the key to local waiters, and
    /// their waiters poll at the pace of the queue and have places that expire sooner.
    #[doc(hidden)]
    #[must_use]
    pub fn with_cheap_requests(mut self) -> Self {
        self.has_cheap_requests = true;
        self.with_record_locks(true)
    }

    pub(crate) fn has_cheap_requests(&self) -> bool {
        self.has_cheap_requests
    }

    /// Returns the maximum size of a record, in bytes.
    pub fn record(&self) -> usize {
        self.record
    }

    /// Returns the maximum number of concurrent readers or permits per key.
    pub fn holders(&self) -> Limit {
        self.holders
    }

    /// Returns the maximum length of a name, in bytes.
    pub fn name(&self) -> usize {
        self.name
    }
}
