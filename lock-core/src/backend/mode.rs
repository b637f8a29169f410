//! Lock modes: exclusive, shared, or one permit of a semaphore.

use std::fmt;
use std::num::NonZeroU32;

use super::Capability;
use crate::error::{Error, ErrorKind, Result};

/// The mode of a claim, which determines what other grants of the key may coexist with it
/// (guarantee M1).
///
/// | mode | may coexist with | the grant has |
/// |---|---|---|
/// | exclusive | nothing | a fencing token |
/// | shared | shared grants | a fencing token |
/// | permit | other permits, while fewer than its limit are live | a fencing token and a seat |
///
/// Every store supports exclusive claims. A store that supports nothing else rejects the other
/// modes with [`require_exclusive`](Mode::require_exclusive).
///
/// # For implementors
///
/// A store that declares shared locks or semaphores keeps a list of holders for each key and
/// follows these rules:
///
/// | rule | required by |
/// |---|---|
/// | Grant a claim if its mode [`fits`](Mode::fits) the live holders and it would not overtake a queued waiter. | guarantees M1, M3, P1 |
/// | Each holder has its own expiry. A renewal, release or expiry affects only that holder. | guarantee M2 |
/// | Remove expired holders before making any decision. | guarantee P1 |
/// | An owner that holds the key in a different [kind](Mode::is_kind_of) of mode does not hold it for this claim. | guarantee M4 |
/// | Assign a permit the lowest seat that no live permit has. Report that seat in every [`Grant`](super::Grant) to its owner. | guarantee P3 |
/// | When a holder or a waiter leaves, grant the key to the waiters at the head of the queue, stopping at the first one that does not fit. | guarantee M3 |
///
/// See the `lock-memory` store for an example.
///
/// # Examples
///
/// ```
/// use lock_core::backend::{Limit, Mode};
///
/// let reader = Mode::Shared;
/// assert!(reader.fits([Mode::Shared, Mode::Shared]) && !reader.fits([Mode::Exclusive]));
///
/// let permit = Mode::Permit { of: Limit::new(2)? };
/// assert!(permit.fits([permit]) && !permit.fits([permit, permit]));
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Mode {
    /// Excludes all other grants.
    #[default]
    Exclusive,
    /// Excludes all grants except other shared ones.
    Shared,
    /// One permit of a semaphore.
    Permit {
        /// The maximum number of live permits, including this one.
        of: Limit,
    },
}

impl Mode {
    /// Rejects every mode except [`Exclusive`](Mode::Exclusive).
    ///
    /// This is for stores that support only exclusive locks.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Unsupported`], naming the mode.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::Result;
    /// use lock_core::backend::{Attempt, Claim};
    ///
    /// async fn try_acquire(claim: &Claim) -> Result<Attempt> {
    ///     claim.mode().require_exclusive()?;
    ///     // … ask the store …
    ///     Ok(Attempt::held(None))
    /// }
    /// ```
    pub fn require_exclusive(self) -> Result<()> {
        match self {
            Self::Exclusive => Ok(()),
            other => Err(Error::new(
                ErrorKind::Unsupported,
                format!("the claim is {other}, and this store supports exclusive locks only"),
            )),
        }
    }

    /// Rejects a hand-over unless it is between two exclusive claims or two permits.
    ///
    /// This is for implementations of [`HandOver`](super::HandOver). Readers never hand over,
    /// because waiting readers are all granted the key together.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Unsupported`], naming both modes.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::Mode;
    ///
    /// assert!(Mode::Exclusive.require_hand_over_to(Mode::Exclusive).is_ok());
    /// assert!(Mode::Exclusive.require_hand_over_to(Mode::Shared).is_err());
    /// ```
    pub fn require_hand_over_to(self, next: Self) -> Result<()> {
        if self.is_kind_of(next) && self != Self::Shared {
            return Ok(());
        }
        let message =
            format!("a lock that is {self} cannot be handed over to a claim that is {next}");
        Err(Error::new(ErrorKind::Unsupported, message))
    }

    /// Returns `true` if a claim in this mode can be granted alongside live grants in these modes.
    pub fn fits(self, live: impl IntoIterator<Item = Self>) -> bool {
        let mut live = live.into_iter();
        match self {
            Self::Exclusive => live.next().is_none(),
            Self::Shared => live.all(|other| other == Self::Shared),
            Self::Permit { of } => {
                // Each claim is checked against its own limit (guarantee P2).
                let mut count = 0;
                live.all(|other| {
                    count += 1;
                    matches!(other, Self::Permit { .. }) && count < of.get()
                })
            }
        }
    }

    /// Returns `true` if both modes are of the same kind: exclusive, shared or permit.
    ///
    /// An owner that repeats a request gets its existing grant back only if the kinds match
    /// (guarantee M4). Two permits are of the same kind even if their limits differ.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::{Limit, Mode};
    ///
    /// let permit = |of| Limit::new(of).map(|of| Mode::Permit { of });
    /// assert!(permit(5)?.is_kind_of(permit(3)?));
    /// assert!(!Mode::Shared.is_kind_of(Mode::Exclusive));
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn is_kind_of(self, other: Self) -> bool {
        std::mem::discriminant(&self) == std::mem::discriminant(&other)
    }

    /// Returns a permit's limit, or `None` for the other modes.
    pub const fn limit(self) -> Option<Limit> {
        match self {
            Self::Permit { of } => Some(of),
            Self::Exclusive | Self::Shared => None,
        }
    }

    /// Returns the capability that a provider needs for this mode.
    pub(crate) const fn capability(self) -> Option<Capability> {
        match self {
            Self::Exclusive => None,
            Self::Shared => Some(Capability::SharedLocks),
            Self::Permit { .. } => Some(Capability::Semaphores),
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exclusive => f.write_str("exclusive"),
            Self::Shared => f.write_str("shared"),
            Self::Permit { of } => write!(f, "a permit with limit {of}"),
        }
    }
}

/// The maximum number of live permits in a semaphore, from 1 to [`Limit::MAX`].
///
/// # Examples
///
/// ```
/// use lock_core::backend::Limit;
///
/// assert_eq!(Limit::new(8)?.get(), 8);
/// assert!(Limit::new(0).unwrap_err().is_invalid());
/// assert!(Limit::new(2_000).unwrap_err().is_invalid());
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Limit(NonZeroU32);

impl Limit {
    /// The largest limit, 1,024 permits, which bounds the data that a store keeps per key.
    pub const MAX: Self = Self(NonZeroU32::MIN.saturating_add(1_023));

    /// Validates and creates a limit.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`] if `limit` is zero or exceeds [`Limit::MAX`].
    pub fn new(limit: u32) -> Result<Self> {
        NonZeroU32::new(limit).map(Self).filter(|limit| *limit <= Self::MAX).ok_or_else(|| {
            let message = format!("a semaphore has 1 to {} permits, not {limit}", Self::MAX);
            Error::new(ErrorKind::Invalid, message)
        })
    }

    /// Returns the number of permits.
    pub const fn get(self) -> u32 {
        self.0.get()
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permit(of: u32) -> Mode {
        Mode::Permit { of: Limit::new(of).unwrap() }
    }

    /// Covers M1.
    #[test]
    fn only_readers_and_permits_below_their_limit_fit_together() {
        let one_of_each = [Mode::Exclusive, Mode::Shared, permit(3)];
        for mode in one_of_each {
            assert!(mode.fits([]), "{mode}");
            for other in one_of_each {
                let fits = mode == other && mode != Mode::Exclusive;
                assert_eq!(mode.fits([other]), fits, "{mode} alongside {other}");
            }
        }
        assert!(Mode::Shared.fits([Mode::Shared; 5_000]));
    }

    /// Covers P2.
    #[test]
    fn each_permit_is_checked_against_its_own_limit() {
        let three_of_five = [permit(5); 3];
        assert!(!permit(3).fits(three_of_five));
        assert!(permit(4).fits(three_of_five));
        assert!(Limit::MAX.get() == 1_024 && Limit::new(1_025).is_err());
    }
}
