//! The optional trait for registers whose records live in another library's lock objects.

use std::time::Duration;

use lock_core::OwnerFingerprint;

/// Excludes another lock library that uses the same objects, as client-go does with Kubernetes
/// Leases.
///
/// Each object holds both the other library's fields and our record, and one version covers both.
///
/// # For implementors
///
/// * If an object exists but has no record yet, [`read`](crate::Register::read) returns its version
///   with empty content.
/// * [`swap`](crate::Register::swap) copies [`Write::holder`](crate::Write::holder) into the other
///   library's fields. If that is `None`, it clears the fields if they name a holder of ours, and
///   otherwise leaves them alone.
pub trait ForeignLocks<V>: Send + Sync {
    /// Returns the holder that the other library has written into this version of an object, even
    /// if its lease has expired.
    ///
    /// Until that lease expires, no claim is granted or queued. Any holder in the record has lost
    /// the lock.
    fn foreign_holder(&self, version: &V) -> Option<ForeignHolder>;
}

/// A holder that uses another lock library.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct ForeignHolder {
    /// The holder's name. Inspection shows it as metadata, so it must not be a secret.
    pub identity: String,
    /// When the lease expires by the [lease clock](crate::Time::lease), or `None` if it never does.
    /// The provider adds the clock's [error](crate::Time::error).
    pub ends: Option<Duration>,
}

impl ForeignHolder {
    /// Creates a holder from its fields.
    pub fn new(identity: impl Into<String>, ends: Option<Duration>) -> Self {
        Self { identity: identity.into(), ends }
    }
}

/// What another library needs to know about the holders in a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HolderSummary {
    /// The holder that was granted the key first. Unlike its owner token, this is safe to show.
    pub owner: OwnerFingerprint,
    /// Whether that holder is making this write, and therefore runs in this process.
    pub is_writer: bool,
    /// The store's wall clock at the read that this write is based on, since the Unix epoch.
    pub as_of: Duration,
    /// The time from `as_of` until the last holder's lease expires.
    pub remaining: Duration,
    /// Whether anyone other than the writer holds the key.
    ///
    /// Google Cloud Storage and R2 limit how often an object can be written, so `lock-object-store`
    /// needs this to leave room for the other holders' renewals.
    #[doc(hidden)]
    pub has_others: bool,
}
