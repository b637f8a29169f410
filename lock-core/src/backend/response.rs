//! The responses to lock operations.

use std::fmt;
use std::time::Duration;

use crate::value::FencingToken;

/// The details of a granted lock.
#[derive(Clone, Copy, Default, Eq)]
#[non_exhaustive]
pub struct Grant {
    /// The fencing token, which is `None` if and only if the provider does not support fencing.
    pub fencing: Option<FencingToken>,
    /// For a permit, its seat: a slot number that no other live permit has (guarantee P3).
    pub seat: Option<u32>,
    pub(crate) is_repeated: bool,
}

impl Grant {
    /// Creates a grant without a seat. Pass `None` if the provider does not support fencing.
    pub const fn new(fencing: Option<FencingToken>) -> Self {
        Self { fencing, seat: None, is_repeated: false }
    }

    /// Sets a permit's seat: the lowest number, starting from 0, that no other live permit has.
    #[must_use]
    pub fn with_seat(mut self, seat: impl Into<Option<u32>>) -> Self {
        self.seat = seat.into();
        self
    }

    /// Marks the response to a [hand-over](super::HandOver::hand_over) that released nothing,
    /// because the next owner already held the key and this one did not.
    ///
    /// The mark is ignored when grants are compared.
    #[must_use]
    pub const fn with_repeated(mut self, is_repeated: bool) -> Self {
        self.is_repeated = is_repeated;
        self
    }
}

impl PartialEq for Grant {
    fn eq(&self, other: &Self) -> bool {
        self.fencing == other.fencing && self.seat == other.seat
    }
}

impl fmt::Debug for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grant").field("fencing", &self.fencing).field("seat", &self.seat).finish()
    }
}

/// The response to [`Lock::try_acquire`](super::Lock::try_acquire) and its variants.
///
/// # Examples
///
/// ```
/// use lock_core::backend::Attempt;
///
/// fn describe(attempt: Attempt) -> String {
///     match attempt {
///         Attempt::Granted(grant) => format!("granted with {:?}", grant.fencing),
///         Attempt::Held(busy) => format!("held for {:?} more", busy.remaining),
///         Attempt::Undone => "this owner has released, mint another one".into(),
///     }
/// }
/// assert_eq!(describe(Attempt::granted(None)), "granted with None");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "only a granted attempt is a lock"]
pub enum Attempt {
    /// This owner holds the key.
    Granted(Grant),
    /// Another owner holds the key.
    Held(Busy),
    /// This owner can no longer acquire the key, because it has already released it or the backend
    /// had to undo one of its attempts (guarantee U1).
    ///
    /// Backends must return this after a release that responded with [`Release::NotHeld`], and may
    /// return it after any release. The client then continues with a fresh owner token, unless the
    /// application supplied the token.
    Undone,
}

impl Attempt {
    /// Creates a [`Granted`](Self::Granted) response with this fencing token.
    pub const fn granted(fencing: Option<FencingToken>) -> Self {
        Self::Granted(Grant::new(fencing))
    }

    /// Creates a [`Held`](Self::Held) response.
    ///
    /// `remaining` is the time left on the holder's lease. If the store does not know it, pass
    /// `None`, and waiters will discover the expiry by retrying.
    pub fn held(remaining: impl Into<Option<Duration>>) -> Self {
        Self::Held(Busy::new(remaining))
    }
}

/// What an unsuccessful attempt learned about the key's current holder.
///
/// # Examples
///
/// ```
/// use lock_core::backend::Busy;
/// use std::time::Duration;
///
/// let ours = Busy::new(Duration::from_secs(12));
/// assert!(!ours.foreign && !ours.contested);
/// let theirs = Busy::new(None).contested(true); // another library's lock, with no expiry
/// assert!(theirs.foreign && theirs.contested);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Busy {
    /// The time left on the lease unless it is renewed.
    ///
    /// `None` if the lease never expires or the store does not know.
    pub remaining: Option<Duration>,
    /// Whether other lock libraries are competing for the key, or were within the last second
    /// ([`Busy::CONTESTED`]).
    pub contested: bool,
    /// Whether the current holder is another lock library.
    pub foreign: bool,
    /// Whether the key only counts as held because a restarted server may have lost its holder.
    #[doc(hidden)]
    pub restarted: bool,
}

impl Busy {
    /// How long a key counts as contested after another lock library was seen on it: one second.
    pub const CONTESTED: Duration = Duration::from_secs(1);

    /// Describes a holder that uses this library, given the time left on its lease if known.
    pub fn new(remaining: impl Into<Option<Duration>>) -> Self {
        Self { remaining: remaining.into(), contested: false, foreign: false, restarted: false }
    }

    /// Marks the key as contested by other lock libraries.
    ///
    /// `foreign` says whether one of them currently holds it.
    ///
    /// Other libraries neither send release hints nor wait in the queue. To share the key fairly
    /// with them, the following applies for one second after one was seen:
    ///
    /// * The client retries every 10 to 50 ms, or less often if the foreign holder has had the key
    ///   for a long time.
    /// * The client does not hand the key over to its own waiters.
    /// * A store with a queue leaves a released key free for any owner to take.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::{Attempt, Busy};
    /// use std::time::Duration;
    ///
    /// // The key holds a value that this library did not write:
    /// let theirs = Attempt::Held(Busy::new(Duration::from_secs(12)).contested(true));
    /// assert!(matches!(theirs, Attempt::Held(busy) if busy.foreign));
    /// ```
    #[must_use]
    pub const fn contested(mut self, foreign: bool) -> Self {
        self.contested = true;
        self.foreign = foreign;
        self
    }
}

/// The response to [`Lock::renew`](super::Lock::renew).
///
/// # Examples
///
/// ```
/// use lock_core::FencingToken;
/// use lock_core::backend::Renewal;
///
/// fn response(rows_changed: u64, stored: u64) -> Renewal {
///     if rows_changed == 1 { Renewal::renewed(FencingToken::new(stored)) } else { Renewal::Lost }
/// }
/// assert_eq!(response(0, 0), Renewal::Lost);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a lock that was not renewed is lost"]
pub enum Renewal {
    /// The lease now expires after the given TTL. The grant is unchanged.
    Renewed(Grant),
    /// This owner no longer holds the key. Nothing was changed.
    Lost,
}

impl Renewal {
    /// Creates a [`Renewed`](Self::Renewed) response with the grant's existing fencing token.
    pub const fn renewed(fencing: Option<FencingToken>) -> Self {
        Self::Renewed(Grant::new(fencing))
    }
}

/// The response to [`Lock::release`](super::Lock::release).
///
/// # Examples
///
/// ```
/// use lock_core::backend::Release;
///
/// fn response(rows_deleted: u64) -> Release {
///     if rows_deleted == 1 { Release::Released } else { Release::NotHeld }
/// }
/// assert_eq!(response(0), Release::NotHeld);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a lock that was not held when it was released had been lost"]
pub enum Release {
    /// This owner held the key, and it is now free.
    Released,
    /// Like `Released`, but other lock libraries are competing for the key.
    ///
    /// The client waits briefly before acquiring the key again; see [`Busy::contested`].
    Contested,
    /// This owner did not hold the key. The current holder, if any, is unaffected.
    NotHeld,
}

impl Release {
    /// The minimum lifetime of a tombstone: one minute (guarantee U1).
    ///
    /// * When an owner releases a key that it does not hold, the backend remembers that owner for
    ///   at least this long.
    /// * No request may take effect more than this long after the release that undoes it.
    pub const TOMBSTONE: Duration = Duration::from_secs(60);
}
