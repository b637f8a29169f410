//! The optional trait for notifying waiters of releases.

use async_trait::async_trait;

use super::{Attempt, Subscription};
use crate::error::Result;

/// Notifies a waiter that its key may be free (guarantee N1).
///
/// The client subscribes after an unsuccessful attempt and retries on each signal. Without this
/// trait, waiters poll.
///
/// # Contract
///
/// * Signals are only hints. They may be missing, late, duplicated or spurious, so the client still
///   polls at long intervals.
/// * Dropping the [`Subscription`] unsubscribes.
/// * If the store can no longer serve a subscription, it drops the
///   [`SignalSender`](super::SignalSender), and the client subscribes again.
///
/// # Cancel safety
///
/// See [`Lock`](super::Lock#cancel-safety).
///
/// # Examples
///
/// ```
/// use lock_core::LockProvider;
/// use lock_core::backend::{Attempt, Claim, Signal};
/// use std::time::Duration;
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// let provider = lock_memory::MemoryProvider::new();
/// let claim = || Claim::mint("invoice/42", Duration::from_secs(30));
/// let holder = provider.lock(claim()?);
/// let waiter = provider.lock(claim()?);
/// assert!(matches!(holder.try_acquire().await?, Attempt::Granted(_)));
///
/// let hints = waiter.as_hints().expect("this store has hints");
/// let mut subscription = hints.subscribe().await?;
/// assert!(matches!(hints.try_acquire_or_listen().await?, Attempt::Held(_)));
/// let _ = holder.release().await?;
/// assert_eq!(subscription.next().await, Some(Signal::Hint));
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[async_trait]
pub trait Hints: Send + Sync {
    /// Opens a subscription for this owner, returning once it is ready to receive signals.
    ///
    /// This call does not count towards the [limit on
    /// requests](super::ProviderInfo::with_max_requests). It must not take a connection from the
    /// pool that the other requests use, or a burst of waiters would delay the renewals.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Denied`](crate::ErrorKind::Denied) if the user lacks permission to
    /// subscribe. The client then falls back to polling.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves no subscription behind.
    async fn subscribe(&self) -> Result<Subscription>;

    /// Like [`try_acquire`](super::Lock::try_acquire), but if the key is held, arranges for this
    /// owner to be notified of the next release.
    ///
    /// # For implementors
    ///
    /// The client calls this after every `subscribe`, so that it cannot miss a release in between.
    ///
    /// If the store notifies every subscriber of every release, this is the same as `try_acquire`.
    /// If it notifies only registered waiters, register this one in the same atomic step that finds
    /// the key held.
    ///
    /// If this owner has no open subscription, treat the call as a plain attempt. No hint is needed
    /// when a lease expires, because waiters retry at the expiry time reported in the response.
    ///
    /// # Errors
    ///
    /// Fails like [`try_acquire`](super::Lock::try_acquire), or with
    /// [`ErrorKind::Denied`](crate::ErrorKind::Denied) if the user lacks permission to register a
    /// waiter. The client then falls back to polling.
    ///
    /// # Cancel safety
    ///
    /// See [`Lock`](super::Lock#cancel-safety).
    async fn try_acquire_or_listen(&self) -> Result<Attempt>;
}
