//! The [`Acquire`] builder and the methods that run it. Its setters are in `options`.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::guard::LockGuard;
use super::lock_client::LockClient;
use crate::acquiring::Wait;
use crate::backend::{Capabilities, Capability, LockProvider, Mode};
use crate::engine::Engine;
use crate::error::{Error, ErrorKind, Operation, Result};
use crate::fairness::Fairness;
use crate::holding::HoldSettings;
use crate::retry::RetryStrategy;
use crate::value::{LockKey, Metadata, OwnerToken};

/// A builder for one acquisition, which configures its TTL, waiting and renewal.
///
/// Created by [`LockClient::lock`](crate::LockClient::lock). Nothing is sent until you await one of
/// these methods:
///
/// | method | what it does |
/// |---|---|
/// | [`acquire`](Acquire::acquire) | acquires the lock, waiting if another owner holds it |
/// | [`try_acquire`](Acquire::try_acquire) | acquires the lock if it is free |
/// | [`run`](Acquire::run) | holds the lock while a future runs |
/// | [`run_blocking`](Acquire::run_blocking) | holds the lock while blocking code runs |
/// | [`resume`](Acquire::resume) | takes over a lock that is already held |
/// | [`until_free`](Acquire::until_free) | waits for the holder to finish, without taking its place |
///
/// The lease is renewed in the background for as long as the lock is held, unless you set
/// [`no_renewal`](Acquire::no_renewal).
///
/// Invalid settings are reported by these methods, before any request is sent.
///
/// # Options
///
/// | method | default | meaning |
/// |---|---|---|
/// | [`ttl`](Self::ttl) | 30 s | How long the lease lasts after its last renewal, up to 365 days. |
/// | [`shared`](Self::shared) | exclusive | Acquires a read lock. |
/// | [`wait_at_most`](Self::wait_at_most), [`wait_forever`](Self::wait_forever), [`no_wait`](Self::no_wait) | 60 s | How long to wait for a held key. |
/// | [`fairness`](Self::fairness) | `Turns` if the store has a queue, otherwise `Race` | The order of waiters. |
/// | [`retry`](Self::retry) | [exponential backoff with jitter](crate::Backoff) | The delays between attempts. |
/// | [`no_renewal`](Self::no_renewal), [`auto_renew`](Self::auto_renew) | renewed | Whether the lease is renewed in the background. |
/// | [`renew_every`](Self::renew_every) | a third of the TTL | The renewal interval. Setting it turns renewal on. |
/// | [`renewal_timeout`](Self::renewal_timeout) | the request timeout | How long to wait for a renewal. |
/// | [`max_renewal_failures`](Self::max_renewal_failures) | unlimited | Declares the lock lost after this many consecutive failures. |
/// | [`max_hold`](Self::max_hold) | unlimited | Declares the lock lost after this long. |
/// | [`cancelled_by`](Self::cancelled_by) | none | A token that cancels the wait, and the work passed to `run`. |
/// | [`grace`](Self::grace) | none | How long `run` gives the work to finish once it must stop. |
/// | [`standby`](Self::standby) | off | Marks a long wait as normal, so that alerts can ignore it. |
/// | [`metadata`](Self::metadata) | the [client's](crate::ClientBuilder::metadata), or none | Up to 4,096 bytes that are shown to anyone who inspects the key. |
/// | [`owner_token`](Self::owner_token) | random | The secret that identifies this acquisition. Never use one for two acquisitions. |
///
/// A [`ClientBuilder`](crate::ClientBuilder) can change the defaults for the TTL, the wait, the
/// fairness and the retry strategy.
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
///     .wait_at_most(Duration::from_secs(5))
///     .acquire()
///     .await?;
/// # guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing is acquired until a method such as `acquire` is awaited"]
pub struct Acquire {
    pub(super) engine: Arc<Engine>,
    pub(super) defaults: Defaults,
    pub(super) key: Result<LockKey>,
    pub(super) mode: Result<Mode>,
    pub(super) owner: Option<OwnerToken>,
    pub(super) metadata: Result<Metadata>,
    pub(super) holding: HoldSettings,
    pub(super) is_renewed: bool,
    pub(super) cancelled: Option<CancellationToken>,
    pub(super) grace: Duration,
    pub(super) standby: bool,
}

/// A clone is a separate acquisition with the same settings. The [owner
/// token](Acquire::owner_token) is not copied, because a token must never be used for two
/// acquisitions (guarantee E4).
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
/// let report = locks.lock("report").ttl(Duration::from_secs(10)); // a template
/// for _ in 0..3 {
///     let guard = report.clone().acquire().await?;
///     guard.release().await?;
/// }
/// # Ok(())
/// # }
/// ```
impl Clone for Acquire {
    fn clone(&self) -> Self {
        Self {
            engine: Arc::clone(&self.engine),
            defaults: self.defaults.clone(),
            key: self.key.clone(),
            mode: self.mode.clone(),
            owner: None,
            metadata: self.metadata.clone(),
            holding: self.holding.clone(),
            is_renewed: self.is_renewed,
            cancelled: self.cancelled.clone(),
            grace: self.grace,
            standby: self.standby,
        }
    }
}

impl Acquire {
    pub(super) fn new(client: &LockClient, key: Result<LockKey>, mode: Result<Mode>) -> Self {
        Self {
            engine: Arc::clone(&client.engine),
            defaults: client.defaults.clone(),
            key,
            mode,
            owner: None,
            metadata: Ok(client.metadata.clone().unwrap_or_default()),
            holding: HoldSettings {
                renewal_queues: Arc::clone(&client.renewal_queues),
                max_hold: None,
                renewals: Default::default(),
            },
            is_renewed: true,
            cancelled: None,
            grace: Duration::ZERO,
            standby: false,
        }
    }

    /// Acquires the lock, waiting if another owner holds it.
    ///
    /// The lease is [renewed](Acquire::auto_renew) until the guard is released or dropped.
    ///
    /// # Errors
    ///
    /// The error message includes the number of attempts and the time they took.
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`ErrorKind::TimedOut`] | the key was still held when the wait timed out |
    /// | [`ErrorKind::Contended`] | the key is held, and waiting is disabled or the retry strategy is exhausted |
    /// | [`ErrorKind::Cancelled`] | the [cancellation token](Acquire::cancelled_by) was cancelled |
    /// | [`ErrorKind::Unavailable`] | the backend kept failing for the [configured time](crate::ClientBuilder::unavailable_after) or until the wait timed out |
    /// | [`ErrorKind::Denied`] | the backend denied access |
    /// | [`ErrorKind::Foreign`] | the key holds data that is not a lock |
    /// | [`ErrorKind::Invalid`] | the key, a duration, the metadata or the owner token is invalid |
    /// | [`ErrorKind::Unsupported`] | the provider lacks a capability that these settings need |
    /// | [`ErrorKind::Misconfigured`] | there is no tokio runtime |
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, you lose your place in the queue. Any in-flight request is rolled
    /// back (*undone*) in the background, so the key does not stay locked (guarantee G5).
    ///
    /// # Panics
    ///
    /// Panics if timers are not enabled on the tokio runtime.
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
    /// let guard = locks.lock("invoice/42").wait_at_most(Duration::from_secs(5)).acquire().await?;
    /// // … work …
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn acquire(self) -> Result<LockGuard> {
        let plan = self.plan()?;
        let span = tracing::debug_span!("acquire", key = %plan.key(), provider = %plan.provider());
        // Instrumenting copies the whole future, so skip it if the span is disabled.
        if span.is_none() {
            plan.acquire().await
        } else {
            Box::pin(plan.acquire().instrument(span)).await
        }
    }

    /// Acquires the lock if it is free, without waiting.
    ///
    /// Equivalent to [`no_wait`](Acquire::no_wait) followed by [`acquire`](Acquire::acquire).
    ///
    /// # Errors
    ///
    /// See [`acquire`](Acquire::acquire). If another owner holds the key, the error is
    /// [contended](Error::is_contended) and [`Error::remaining`] returns the time left on that
    /// owner's lease.
    ///
    /// # Cancel safety
    ///
    /// See [`acquire`](Acquire::acquire).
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
    /// match locks.lock("nightly-report").try_acquire().await {
    ///     Ok(guard) => guard.release().await?, // after the work
    ///     Err(error) if error.is_contended() => println!("busy for {:?}", error.remaining()),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn try_acquire(self) -> Result<LockGuard> {
        self.no_wait().acquire().await
    }

    /// Takes over a lock that is already held under the given
    /// [`owner_token`](Acquire::owner_token).
    ///
    /// The lease is renewed with this builder's TTL, first by this call and then in the background.
    ///
    /// **The token works any number of times.** If a queue delivers it twice, both workers resume
    /// the lock with the same fencing token. Use [`pass_on`](LockGuard::pass_on) to prevent that.
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`ErrorKind::Lost`] | that owner no longer holds the key; nothing is changed |
    /// | [`ErrorKind::Invalid`] | no owner token was set, or another setting is invalid |
    /// | [`ErrorKind::Unavailable`] | the backend failed; the lock may still be held |
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the lock stays held and can be resumed again. Its lease may or may
    /// not have been renewed.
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
    /// let token = locks.lock("upload/7").acquire().await?.detach().await;
    ///
    /// let acquire = locks.lock("upload/7").owner_token(token).ttl(Duration::from_secs(60));
    /// let guard = acquire.resume().await?;
    /// # guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn resume(self) -> Result<LockGuard> {
        let engine = Arc::clone(&self.engine);
        if self.owner.is_none() {
            let message = "resuming needs the owner token that `detach` returned";
            let error = Error::new(ErrorKind::Invalid, message);
            return Err(error.in_operation(
                Operation::Resume,
                None,
                engine.provider.info().name_arc(),
            ));
        }
        let plan = self.plan()?;
        let key = plan.key().clone();
        let span = tracing::debug_span!("resume", %key, provider = %plan.provider());
        let resumed = plan.resume().instrument(span).await;
        resumed.map_err(|error| engine.explain(error, Operation::Resume, &key))
    }
}

/// The settings that an acquisition inherits from its client.
#[derive(Clone, Debug)]
pub(super) struct Defaults {
    pub(super) ttl: Duration,
    pub(super) wait: Wait,
    /// `None` selects the default, which depends on the provider.
    pub(super) retry: Option<Arc<dyn RetryStrategy>>,
    pub(super) fairness: Option<Fairness>,
}

impl Defaults {
    /// Returns the configured fairness, or else the best one that the provider supports.
    pub(super) fn fairness(&self, queues: bool, provider: &dyn LockProvider) -> Result<Fairness> {
        match self.fairness {
            Some(Fairness::Race) => Ok(Fairness::Race),
            Some(fair) if queues => Ok(fair),
            Some(_) => {
                Err(Capabilities::of(provider).lack(provider.info().name(), Capability::Queue))
            }
            None => Ok(if queues { Fairness::Turns } else { Fairness::Race }),
        }
    }
}
