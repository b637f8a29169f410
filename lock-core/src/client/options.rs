//! The setters of [`Acquire`]: mode, TTL, waiting and renewal.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::acquire::Acquire;
use crate::acquiring::Wait;
use crate::backend::Mode;
use crate::error::{Error, ErrorKind};
use crate::fairness::Fairness;
use crate::retry::RetryStrategy;
use crate::value::{Metadata, OwnerToken};

impl Acquire {
    /// Acquires the lock in shared (read) mode, alongside other readers.
    ///
    /// Without this option, a lock is acquired in exclusive (write) mode.
    ///
    /// | the key is held by | a reader | a writer |
    /// |---|---|---|
    /// | readers | is granted the key | waits for all of them |
    /// | a writer | waits | waits |
    ///
    /// **Writers can starve under [`Fairness::Race`]**, which has no queue. With the other
    /// settings, a reader waits behind any writer that arrived earlier (guarantee M3).
    ///
    /// Each reader has its own lease and fencing token.
    ///
    /// Requires [`Capability::SharedLocks`](crate::Capability::SharedLocks).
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
    /// let first = locks.lock("catalogue").shared().acquire().await?;
    /// let second = locks.lock("catalogue").shared().acquire().await?; // both read
    /// assert!(locks.lock("catalogue").try_acquire().await.unwrap_err().is_contended());
    /// # first.release().await?;
    /// # second.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn shared(mut self) -> Self {
        self.mode = self.mode.and_then(|mode| match mode {
            Mode::Permit { .. } => {
                let message = "a permit cannot be shared; use either `semaphore` or `shared`";
                Err(Error::new(ErrorKind::Invalid, message))
            }
            _ => Ok(Mode::Shared),
        });
        self
    }

    /// Sets the time to live (TTL): how long the lease lasts after its last renewal.
    ///
    /// This is how long the key stays locked after its holder has crashed. It does not limit how
    /// long the lock is held; use [`max_hold`](Self::max_hold) or [`no_renewal`](Self::no_renewal)
    /// for that.
    ///
    /// The duration is rounded up to whole milliseconds.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.defaults.ttl = ttl;
        self
    }

    /// Sets how long to wait for a held key. A final attempt is made at the deadline (guarantee
    /// W1).
    ///
    /// That attempt may run past the deadline by twice the backend's most recent latency, clamped
    /// to between 100 ms and 1 second, or by 500 ms if the backend has not responded yet.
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
    /// let _held = locks.lock("invoice/42").acquire().await?;
    /// let impatient = locks.lock("invoice/42").wait_at_most(Duration::from_millis(20));
    /// assert!(impatient.acquire().await.unwrap_err().is_timed_out());
    /// # Ok(())
    /// # }
    /// ```
    pub fn wait_at_most(mut self, wait: Duration) -> Self {
        self.defaults.wait = Wait::AtMost(wait);
        self
    }

    /// Waits indefinitely for a held key.
    ///
    /// The acquisition still fails if the backend is unavailable.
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
    /// // A standby waits until the leader is gone:
    /// let guard = locks.lock("leader").wait_forever().acquire().await?;
    /// # guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn wait_forever(mut self) -> Self {
        self.defaults.wait = Wait::Forever;
        self
    }

    /// Makes a single attempt instead of waiting for a held key.
    ///
    /// The attempt may take up to the [request timeout](crate::ClientBuilder::request_timeout).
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
    /// let _held = locks.lock("invoice/42").acquire().await?;
    /// let second = locks.lock("invoice/42").no_wait().run(|_| async { "work" }).await;
    /// assert!(second.unwrap_err().is_contended());
    /// # Ok(())
    /// # }
    /// ```
    pub fn no_wait(mut self) -> Self {
        self.defaults.wait = Wait::No;
        self
    }

    /// Sets the delays between attempts.
    ///
    /// If the strategy runs out of delays, the acquisition fails with [`ErrorKind::Contended`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// use leasehold::Backoff;
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let _held = locks.lock("invoice/42").acquire().await?;
    /// let twice = Backoff::fixed(Duration::from_millis(5)).max_retries(2);
    /// let error = locks.lock("invoice/42").retry(twice).acquire().await.unwrap_err();
    /// assert!(error.is_contended() && error.to_string().contains("retry strategy is exhausted"));
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "backoff")]
    pub fn retry(mut self, strategy: impl RetryStrategy) -> Self {
        self.defaults.retry = Some(Arc::new(strategy));
        self
    }

    /// Sets the order in which waiters are granted the key.
    ///
    /// Every setting except [`Fairness::Race`] requires
    /// [`Capability::Queue`](crate::Capability::Queue).
    pub fn fairness(mut self, fairness: Fairness) -> Self {
        self.defaults.fairness = Some(fairness);
        self
    }

    /// Stores metadata with the lock, visible to any process that inspects the key.
    ///
    /// The metadata can be text or bytes. Requires
    /// [`Capability::Metadata`](crate::Capability::Metadata).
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
    /// let guard = locks.lock("invoice/42").metadata("billing@host-3").acquire().await?;
    /// let occupancy = locks.inspect("invoice/42").await?;
    /// assert_eq!(occupancy.holder().unwrap().metadata().to_string(), "billing@host-3");
    /// # guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "note")]
    pub fn metadata<M>(mut self, metadata: M) -> Self
    where
        M: TryInto<Metadata>,
        Error: From<M::Error>,
    {
        self.metadata = metadata.try_into().map_err(Error::from);
        self
    }

    /// Acquires the lock with this owner token instead of generating a new one.
    ///
    /// **Never reuse a token for a second acquisition**, even if the first one failed. Two
    /// acquisitions with the same token count as one owner: both hold the lock, and undoing either
    /// one releases it for the other.
    ///
    /// Use this when you need the token in advance, for example to persist it before the first
    /// request. [Cloning](#impl-Clone-for-Acquire) the builder does not copy the token.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// use leasehold::OwnerToken;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let token = OwnerToken::mint()?; // persist it here, to resume after a crash
    /// let guard = locks.lock("upload/7").owner_token(token).acquire().await?;
    /// # guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn owner_token(mut self, token: OwnerToken) -> Self {
        self.owner = Some(token);
        self
    }

    /// Returns whether an [owner token](Self::owner_token) is set.
    ///
    /// A token is good for one acquisition, so a clone of this builder does not have it. Code that
    /// accepts an `Acquire` and clones it, as the recipes do, can use this to reject such a builder.
    pub fn has_owner_token(&self) -> bool {
        self.owner.is_some()
    }

    /// Declares the lock lost once it has been held for this long.
    ///
    /// The time counts from when the grant arrives, and renewals do not extend it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// use leasehold::loss::Loss;
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let limit = Duration::from_millis(20);
    /// let guard = locks.lock("invoice/42").max_hold(limit).acquire().await?;
    /// assert!(matches!(guard.lost().await, Some(Loss::MaxHold)));
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "at_most")]
    pub fn max_hold(mut self, limit: Duration) -> Self {
        self.holding.max_hold = Some(limit);
        self
    }

    /// Renews the lease in the background, every third of its TTL, while the lock is held.
    ///
    /// This is the default, so it only undoes [`no_renewal`](Self::no_renewal).
    ///
    /// The first renewal comes up to half an interval early, so that locks acquired together do not
    /// renew together.
    ///
    /// If the store supports [batches](crate::backend::RenewBatch), a renewal may be sent up to a
    /// tenth of its interval early to share a request with others.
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
    /// let template = locks.lock("k").ttl(Duration::from_millis(90)).no_renewal();
    /// let guard = template.auto_renew().acquire().await?;
    /// tokio::time::sleep(Duration::from_millis(180)).await; // two TTLs later
    /// assert!(guard.is_held());
    /// # Ok(())
    /// # }
    /// ```
    pub fn auto_renew(mut self) -> Self {
        self.is_renewed = true;
        self
    }

    /// Renews the lease in the background at this interval while the lock is held.
    ///
    /// The interval counts from when the last renewal was sent. It has up to 10% jitter, so that
    /// locks acquired together do not renew together. A renewal that joins a batch may be sent up
    /// to another 10% early.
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
    /// let guard = locks
    ///     .lock("invoice/42")
    ///     .ttl(Duration::from_secs(30))
    ///     .renew_every(Duration::from_secs(5))
    ///     .acquire()
    ///     .await?;
    /// # guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn renew_every(mut self, interval: Duration) -> Self {
        self.is_renewed = true;
        self.holding.renewals.every = Some(interval);
        self
    }

    /// Sets the timeout for each renewal.
    ///
    /// A renewal always counts as failed after the [request
    /// timeout](crate::ClientBuilder::request_timeout), or after half the time left before the lock
    /// would be declared lost. By default the client then sends a retry and keeps waiting for both,
    /// so that a slow store costs no lock (guarantee G6). With this option, it drops the request
    /// after `limit`.
    pub fn renewal_timeout(mut self, limit: Duration) -> Self {
        self.holding.renewals.timeout = Some(limit);
        self
    }

    /// Declares the lock lost after this many consecutive failed renewals.
    ///
    /// The loss is reported as [`Loss::GaveUp`](crate::loss::Loss::GaveUp). Manual calls to
    /// [`LockGuard::renew`](crate::LockGuard::renew) count towards the limit. So does a renewal
    /// that times out, until its late response resets the count.
    ///
    /// By default there is no limit (guarantee G3): renewals are retried until the lease reaches
    /// its [stop margin](crate::ClientBuilder::stop_margin), and only then is the lock lost.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_core::*; pub use lock_memory as memory; }
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::num::NonZeroU32;
    /// use leasehold::loss::Loss;
    /// use leasehold::memory::{Fault, Faults, Verb};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// # let faults = Faults::new();
    /// # let locks = LockClient::new(faults.around(MemoryProvider::new()));
    /// let twice = NonZeroU32::new(2).unwrap();
    /// let guard = locks.lock("k").max_renewal_failures(twice).acquire().await?;
    /// faults.always(Verb::Renew, Fault::unavailable());
    /// assert!(matches!(guard.lost().await, Some(Loss::GaveUp { failures: 2, .. })));
    /// # Ok(())
    /// # }
    /// ```
    pub fn max_renewal_failures(mut self, failures: NonZeroU32) -> Self {
        self.holding.renewals.max_failures = Some(failures);
        self
    }

    /// Disables automatic renewal, so that the lease expires after its TTL.
    ///
    /// Use this to [renew](crate::LockGuard::renew) the lease yourself, or if the TTL is a rate
    /// limit that must count from the acquisition.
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
    /// let brief = locks.lock("invoice/42").ttl(Duration::from_millis(50)).no_renewal();
    /// let late = brief.run(|_| tokio::time::sleep(Duration::from_secs(60))).await;
    /// assert!(late.unwrap_err().is_lost()); // the work took longer than the TTL and was dropped
    /// # Ok(())
    /// # }
    /// ```
    pub fn no_renewal(mut self) -> Self {
        self.is_renewed = false;
        self
    }

    /// Marks a long wait as normal, because the caller only waits to take over if the holder fails.
    ///
    /// This affects only [events](crate::observe::EventKind::AcquireEnded) and
    /// [counts](crate::observe::Counts::standby), so that alerts can ignore such waits.
    pub fn standby(mut self) -> Self {
        self.standby = true;
        self
    }

    /// Cancels the acquisition, or the work passed to [`run`](Acquire::run), when this token is
    /// cancelled.
    ///
    /// The acquisition fails with [`ErrorKind::Cancelled`], as does `run` unless the work finishes
    /// within its [`grace`](Acquire::grace) period. A guard that has already been returned is not
    /// affected.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// use leasehold::CancellationToken;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// # let locks = LockClient::new(MemoryProvider::new());
    ///
    /// let _held = locks.lock("invoice/42").acquire().await?;
    /// let shutdown = CancellationToken::new();
    /// let waiting = locks.lock("invoice/42").cancelled_by(shutdown.clone()).acquire();
    /// shutdown.cancel();
    /// assert!(waiting.await.unwrap_err().is_cancelled());
    /// # Ok(())
    /// # }
    /// ```
    pub fn cancelled_by(mut self, token: CancellationToken) -> Self {
        self.cancelled = Some(token);
        self
    }
}
