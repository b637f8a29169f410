//! The guard that owns a held lock.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::lease::Lease;
use super::release_error::ReleaseError;
use crate::error::{Operation, Result};
use crate::holding::{Hold, keep_alive, renew_for_caller};
use crate::value::OwnerToken;

/// An owned handle to a held lock, which keeps the lock renewed and releases it when dropped.
///
/// The guard is `Send + Sync + 'static`, so it can be moved between threads and tasks. It
/// dereferences to a [`Lease`], which provides [`is_held`](Lease::is_held),
/// [`check`](Lease::check), [`lost`](Lease::lost), [`fencing_token`](Lease::fencing_token) and the
/// other methods that query the lock.
///
/// # Drop
///
/// Prefer calling [`release`](LockGuard::release), which tells you whether the lock was lost while
/// you were using it.
///
/// Dropping the guard never blocks or panics. Renewals stop, and the lock is released in the
/// background on the runtime that acquired it, with retries for up to a minute. If that runtime has
/// shut down, the lock is released when the client next sends a request from another runtime. If
/// the process exits first, the key stays locked until its TTL expires.
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_core::*; pub use lock_memory as memory; }
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// use leasehold::LockClient;
/// use std::time::Duration;
///
/// let locks = LockClient::new(leasehold::memory::MemoryProvider::new());
/// let guard = locks.lock("invoice/42").ttl(Duration::from_secs(30)).acquire().await?;
/// guard.check(Duration::from_secs(1))?; // fails unless at least a second is left
/// println!("writing with token {:?}", guard.fencing_token());
/// guard.release().await?; // fails if the lock was lost
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[must_use = "the lock is released as soon as the guard is dropped"]
pub struct LockGuard {
    lease: Lease,
}

impl LockGuard {
    pub(crate) fn new(hold: Arc<Hold>) -> Self {
        Self { lease: Lease::new(hold) }
    }

    /// Returns a cloneable, read-only handle to the lock.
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
    /// let guard = locks.lock("invoice/42").acquire().await?;
    /// let lease = guard.lease();
    /// let task = tokio::spawn(async move { lease.is_held() });
    /// assert!(task.await.expect("the task ends"));
    /// # guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn lease(&self) -> Lease {
        self.lease.clone()
    }

    /// Renews the lease with its current [TTL](Lease::ttl).
    ///
    /// Only a lock that was acquired with [`no_renewal`](crate::Acquire::no_renewal) needs this.
    /// See [`renew_to`](Self::renew_to) for errors and cancel safety.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let guard = locks.lock("invoice/42").no_renewal().acquire().await?;
    /// for page in 1..=3 {
    ///     println!("page {page}");
    ///     guard.renew().await?; // a full TTL for the next page
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn renew(&self) -> Result<()> {
        renew_for_caller(&self.lease.hold, None).await
    }

    /// Renews the lease so that it expires `ttl` from now (guarantee T2).
    ///
    /// This can shorten the lease as well as extend it. Later automatic renewals use the new TTL.
    ///
    /// An earlier renewal that got no response may still arrive for a minute. Until the first
    /// renewal after that, the guard relies only on the shorter of the two TTLs.
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`ErrorKind::Lost`](crate::ErrorKind::Lost) | the lock was lost or released |
    /// | [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) | the TTL is out of range; nothing was sent |
    /// | any other | the outcome is unknown: the lock is still held until [`held_until`](Lease::held_until), and you can retry (guarantee G3) |
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the renewal may already have taken effect or may still do so
    /// within the next minute. During that minute, the guard assumes the shorter of the old and new
    /// TTLs.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let guard = locks.lock("invoice/42").ttl(Duration::from_secs(5)).acquire().await?;
    /// guard.renew_to(Duration::from_secs(60)).await?; // the next step takes longer
    /// guard.check(Duration::from_secs(50))?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn renew_to(&self, ttl: Duration) -> Result<()> {
        let hold = &self.lease.hold;
        let explain = |error| hold.bound.explain(error, Operation::Renew);
        let margins = hold.bound.engine.margins;
        let ttl = margins.usable_ttl(ttl).map_err(explain)?;
        hold.bound.engine.provider.info().check_ttl(ttl).map_err(explain)?;
        margins.usable_part(ttl).map_err(explain)?;
        renew_for_caller(hold, Some(ttl)).await
    }

    /// Starts renewing the lease in the background until the lock is released or lost.
    ///
    /// This is for a lock that was acquired with [`no_renewal`](crate::Acquire::no_renewal), and
    /// does nothing for any other. It uses the renewal settings of the acquisition.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let guard = locks.lock("k").ttl(Duration::from_millis(90)).no_renewal().acquire().await?;
    /// // … the work turns out to take longer …
    /// guard.auto_renew();
    /// tokio::time::sleep(Duration::from_millis(180)).await; // two TTLs later
    /// assert!(guard.is_held());
    /// # Ok(())
    /// # }
    /// ```
    pub fn auto_renew(&self) {
        keep_alive(&self.lease.hold);
    }

    /// Releases the lock and confirms that it was not lost while held.
    ///
    /// Just before the request is sent, renewals stop and `is_held` starts returning `false`. This
    /// is permanent, even if the request fails.
    ///
    /// # Errors
    ///
    /// **[`ErrorKind::Lost`](crate::ErrorKind::Lost) means that another holder may have run
    /// concurrently**, so verify any work done under the lock. A release never affects another
    /// owner's lock.
    ///
    /// Any other error means that the release was not confirmed and is being retried in the
    /// background. Use [`release_or_keep`](Self::release_or_keep) to get the guard back instead.
    ///
    /// | loss already detected | backend response | result |
    /// |---|---|---|
    /// | no | this owner held the key | `Ok`, except as described below |
    /// | no | this owner did not hold the key | [`ErrorKind::Lost`](crate::ErrorKind::Lost), except as described below |
    /// | no | an error or a timeout | that error |
    /// | yes | anything | [`ErrorKind::Lost`](crate::ErrorKind::Lost) |
    ///
    /// A release request may be sent twice, either because the first got no response or because the
    /// driver [resends requests](crate::backend::ProviderInfo::with_resending). The first copy may
    /// then have freed the key, so "not held" does not prove a loss. In that case the release
    /// succeeds as long as the lease was still valid when the first copy was sent. This does not
    /// apply if the server had closed the connection beforehand, as after a failover.
    ///
    /// If an attempt to acquire this lock got no response, it may have taken the key again after
    /// the lease expired. A release after the end of the lease's validity then reports a loss,
    /// whatever the backend responds.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the release continues in the background (guarantee G4).
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_core::*; pub use lock_memory as memory; }
    /// use leasehold::LockClient;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// let store = leasehold::memory::MemoryProvider::new();
    /// let guard = LockClient::new(store.clone()).lock("invoice/42").acquire().await?;
    /// store.expire_now(guard.key()); // as if the process had been paused
    /// assert!(guard.release().await.unwrap_err().is_lost());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn release(self) -> Result<()> {
        // Dropping `self` retries an unconfirmed release and cleans up after stray requests.
        self.lease.hold.release().await
    }

    /// Like [`release`](Self::release), but returns the guard if the release was not confirmed.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`release`](Self::release). Unless the lock was lost, the error
    /// contains the [guard](ReleaseError::into_guard), and dropping the error retries the release
    /// in the background.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the release continues in the background (guarantee G4).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::{Fault, Faults, MemoryProvider, Verb};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let faults = Faults::new();
    /// # let locks = LockClient::new(faults.around(MemoryProvider::new()));
    /// let guard = locks.lock("invoice/42").acquire().await?;
    /// faults.next(Verb::Release, 1, Fault::unavailable());
    /// let failed = guard.release_or_keep().await.unwrap_err();
    /// let guard = failed.into_guard().expect("the lock was not lost");
    /// guard.release().await?; // try again
    /// # Ok(())
    /// # }
    /// ```
    pub async fn release_or_keep(self) -> Result<(), ReleaseError> {
        match self.lease.hold.release().await {
            Ok(()) => Ok(()),
            // A lost lock cannot be released. Dropping `self` cleans up after stray requests.
            Err(error) if error.is_lost() => Err(ReleaseError { guard: None, error }),
            Err(error) => Err(ReleaseError { guard: Some(Box::new(self)), error }),
        }
    }

    /// Consumes the guard without releasing the lock, and returns the token needed to resume it.
    ///
    /// Renewals stop. The lock stays held until its TTL expires or
    /// [`LockClient::resume`](crate::LockClient::resume) takes it over, in this or another process.
    ///
    /// **The token works any number of times.** If a queue delivers it twice, both workers resume
    /// the lock with the same fencing token. Use [`pass_on`](Self::pass_on) to prevent that.
    ///
    /// If a renewal is in flight, this method first waits for it, for up to the request timeout,
    /// and then drops it. With the default timeout, it waits for up to five seconds if the request
    /// also renews other locks that have no time left for a retry. The lease keeps running out
    /// meanwhile.
    ///
    /// A renewal that the driver has accepted can still reach the store after the lock is resumed,
    /// and reset the lease to the old TTL. If a renewal may have timed out, do not resume with a
    /// longer TTL than it used.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the guard, which releases the lock in the background.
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
    /// let guard = locks.lock("upload/7").acquire().await?;
    /// let token = guard.detach().await; // still locked
    /// assert!(locks.lock("upload/7").try_acquire().await.is_err_and(|error| error.is_contended()));
    /// locks.resume("upload/7", token).await?.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn detach(self) -> OwnerToken {
        self.lease.hold.detach().await;
        *self.owner_token()
    }

    /// Consumes the guard without releasing the lock, which stays held until its TTL expires.
    ///
    /// Use this to keep other clients out for a minimum time. The TTL counts from the last renewal,
    /// so set [`no_renewal`](crate::Acquire::no_renewal) if it must count from the acquisition.
    ///
    /// **A renewal that has timed out can still reach the store, and reset the lease to its TTL.**
    /// If you have raised the TTL with [`renew_to`](Self::renew_to), call that again until
    /// [`check`](Lease::check) confirms the time that you need, and only then forget the guard.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let once_a_minute = locks.lock("mail/digest").ttl(Duration::from_secs(60)).no_renewal();
    /// let guard = once_a_minute.acquire().await?;
    /// // … send the mail …
    /// guard.forget(); // no other client can send it until the minute is over
    /// assert!(locks.lock("mail/digest").try_acquire().await.is_err_and(|error| error.is_contended()));
    /// # Ok(())
    /// # }
    /// ```
    pub fn forget(self) {
        self.lease.hold.forget();
    }
}

impl Deref for LockGuard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LockGuard").field(&self.lease).finish()
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.lease.hold.drop_guard();
    }
}
