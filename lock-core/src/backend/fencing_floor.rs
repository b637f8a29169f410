//! The optional trait that lets a store be a node in a quorum with fencing.

use async_trait::async_trait;

use super::Attempt;
use crate::error::{Error, ErrorKind, Result};
use crate::value::FencingToken;

/// Sets a lower bound on a grant's fencing token, or raises the token afterwards (guarantee Q1).
///
/// A quorum uses this to make its nodes agree on one fencing token. Other uses of a store do not
/// need it.
///
/// # Examples
///
/// ```
/// use lock_core::LockProvider;
/// use lock_core::backend::{Attempt, Claim};
/// use lock_core::FencingToken;
/// use std::time::Duration;
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// let provider = lock_memory::MemoryProvider::new();
/// let lock = provider.lock(Claim::mint("invoice/42", Duration::from_secs(30))?);
/// let node = lock.as_fencing_floor().expect("supported by this store");
///
/// let floor = FencingToken::new(1_000).unwrap();
/// let Attempt::Granted(grant) = node.try_acquire_above(floor).await? else { panic!("held") };
/// assert!(grant.fencing >= Some(floor));
///
/// let higher = FencingToken::new(grant.fencing.unwrap().as_u64() + 5).unwrap();
/// assert_eq!(node.raise(higher).await?, Some(higher));
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[async_trait]
pub trait FencingFloor: Send + Sync {
    /// Like [`try_acquire`](super::Lock::try_acquire), but asks for a fencing token of at least
    /// `floor`.
    ///
    /// The floor applies only to new grants. The store may ignore a floor that is more than one
    /// second ahead of its own clock, so that a client with a bad clock cannot exhaust the token
    /// range.
    ///
    /// # Errors
    ///
    /// See [`try_acquire`](super::Lock::try_acquire).
    ///
    /// # Cancel safety
    ///
    /// See [`Lock`](super::Lock#cancel-safety).
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt>;

    /// Raises the grant's fencing token to at least `to`, and returns the resulting token.
    ///
    /// # For implementors
    ///
    /// | this owner | current token | response | effect |
    /// |---|---|---|---|
    /// | holds the key | smaller than `to` | `to` | the token becomes `to` |
    /// | holds the key | `to` or larger | the current token | none |
    /// | does not hold the key | | `None` | none |
    ///
    /// The lease's remaining time does not change. The next grant of the key gets a token larger
    /// than `to`.
    ///
    /// # Errors
    ///
    /// If `to` is too large, returns the error from [`check_raise`] and changes nothing.
    ///
    /// # Cancel safety
    ///
    /// See [`Lock`](super::Lock#cancel-safety).
    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>>;
}

/// Checks that raising a fencing token to `to` leaves a number for the next grant.
///
/// Call this first in [`FencingFloor::raise`], so that all backends reject the same tokens with the
/// same error.
///
/// # Errors
///
/// Returns [`ErrorKind::Invalid`] if `to` exceeds [`FencingToken::MAX_RAISE`].
///
/// # Examples
///
/// ```
/// use lock_core::FencingToken;
/// use lock_core::backend::check_raise;
///
/// assert!(check_raise(FencingToken::MAX_RAISE).is_ok());
/// let next = FencingToken::new(FencingToken::MAX_RAISE.as_u64() + 1).unwrap();
/// assert!(check_raise(next).unwrap_err().is_invalid());
/// ```
pub fn check_raise(to: FencingToken) -> Result<()> {
    if to > FencingToken::MAX_RAISE {
        let message = format!("cannot raise a fencing token to {to}; the maximum is 2^53 - 2");
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    Ok(())
}
