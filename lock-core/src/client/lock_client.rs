//! The client through which applications acquire locks.

use std::sync::Arc;
use std::time::Duration;

use super::acquire::{Acquire, Defaults};
use super::guard::LockGuard;
use crate::backend::{Capabilities, Capability, Limit, Mode, Occupancy, ProviderInfo};
use crate::clock::Clock;
use crate::engine::Engine;
use crate::error::{Error, Operation, Result};
use crate::holding::RenewalQueues;
use crate::observe::{Counts, Event, EventKind, RecipeEvent};
use crate::value::{LockKey, Metadata, OwnerToken};

/// A client for acquiring distributed locks in one store.
///
/// Start with [`lock`](Self::lock) or [`semaphore`](Self::semaphore). The client is cheap to clone.
/// Clones share their wait queues and their *provider*, the object that talks to the store.
///
/// **A paused process can outlive its lease.** It may wake up and write after another holder has
/// taken over. To guard against this, send the lock's *fencing token*, a number that increases with
/// each holder, along with every write, and have the resource reject smaller tokens.
///
/// # What a lease cannot promise
///
/// A lock with a time to live (TTL) is a *lease*: once the TTL expires, the store can grant the key
/// to another owner, whatever the holder is doing. A holder that is paused for longer than that,
/// such as a stopped VM, a swapped-out process or a suspended laptop, carries on unaware. Checking
/// the lock before a write does not help, because the pause may come right after the check.
///
/// | what to do | what it achieves |
/// |---|---|
/// | Send the [`fencing_token`](crate::Lease::fencing_token) with every write, and have the resource reject smaller ones, as a [`FencingGate`](crate::fencing::FencingGate) does. | Late writes are rejected. |
/// | Check [`is_held`](crate::Lease::is_held) between steps, or let [`Acquire::run`] stop the work when the lock is lost. | Little work is wasted. |
/// | Choose a TTL well above the longest pause you expect. The client renews the lease in the background. | Locks are rarely lost. |
///
/// What survives a failover depends on the store; see `docs/stores` in the repository. Codes such
/// as "guarantee P2" refer to `docs/guarantees.md`.
///
/// # Background work
///
/// The client spawns its tasks on your runtime. Renewals are timed on a background thread, which
/// also sends them while your runtime is blocked. The front page of the `leasehold` crate lists the
/// client's tasks, threads and tracing spans.
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use {lock_core::*, lock_memory as memory}; }
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// use leasehold::LockClient;
/// use std::time::Duration;
///
/// let locks = LockClient::new(leasehold::memory::MemoryProvider::new());
///
/// let guard = locks
///     .lock("invoice/42")
///     .ttl(Duration::from_secs(30))
///     .wait_at_most(Duration::from_secs(5))
///     .acquire()
///     .await?;
/// // … write to the ledger with guard.fencing_token() …
/// guard.release().await?;
///
/// // Or let `run` release the lock, and cancel the work if the lock is lost:
/// let total = locks.lock("invoice/42").run(|lease| async move {
///     println!("holding {} with {:?}", lease.key(), lease.fencing_token());
///     42
/// }).await?;
/// assert_eq!(total, 42);
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct LockClient {
    pub(super) engine: Arc<Engine>,
    pub(super) renewal_queues: Arc<RenewalQueues>,
    pub(super) defaults: Defaults,
    /// The default metadata, if one is set and the store can keep it.
    pub(super) metadata: Option<Metadata>,
}

impl LockClient {
    /// The default TTL of a lock: 30 seconds.
    pub const DEFAULT_TTL: Duration = Duration::from_secs(30);
    /// The default time to wait for a held lock: 60 seconds.
    ///
    /// This is twice the default TTL, which is long enough for a crashed holder's lease to expire.
    pub const DEFAULT_WAIT: Duration = Duration::from_secs(60);
    /// The default timeout for a single backend request: 2 seconds.
    pub const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
    /// The default time for which an acquisition retries a failing backend: 5 seconds.
    ///
    /// A wait that has found the key held
    /// [retries for longer](crate::ClientBuilder::unavailable_after).
    pub const DEFAULT_UNAVAILABLE_AFTER: Duration = Duration::from_secs(5);

    /// Returns a builder for acquiring the lock named `key`.
    ///
    /// Nothing is sent until you await a method such as [`Acquire::acquire`] or [`Acquire::run`].
    /// If the key is invalid, that method returns the error.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// let acquire = locks.lock("invoice/42"); // no request yet
    /// let guard = acquire.acquire().await?;
    ///
    /// let error = locks.lock("").acquire().await.unwrap_err(); // a bad key is reported here
    /// assert!(error.is_invalid());
    /// # guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock<K>(&self, key: K) -> Acquire
    where
        K: TryInto<LockKey>,
        Error: From<K::Error>,
    {
        Acquire::new(self, key.try_into().map_err(Error::from), Ok(Mode::Exclusive))
    }

    /// Returns a builder for acquiring one of the `limit` permits of the semaphore named `key`.
    ///
    /// Each permit has its own lease, so a crashed holder's permit is freed after one TTL. Each
    /// also has a [seat](crate::Lease::seat): a slot number below `limit` that no other live permit
    /// has.
    ///
    /// `limit` must be between 1 and 1,024 ([`Limit::MAX`]). Clients may use different limits, for
    /// example during a deployment, in which case each acquisition is checked against its own limit
    /// (guarantee P2).
    ///
    /// If you raise the limit, the new one takes effect once the waiters with the old one have been
    /// served, unless they start again as in `examples/tasks/src/changing_limit.rs`. The error for a
    /// timeout says how many permits are held, and under which limit.
    ///
    /// To exclude all permit holders, acquire the same key with [`lock`](Self::lock), which waits
    /// until no permits are held.
    ///
    /// Do not take several permits in a loop, because callers that each have some can deadlock. Use
    /// `LockSet::permits(&locks, key, limit, count)` from the `recipes` feature of `leasehold`,
    /// which takes `count` permits or none.
    ///
    /// Requires [`Capability::Semaphores`], which quorum providers do not support.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// let first = locks.semaphore("uploads", 2).acquire().await?;
    /// let second = locks.semaphore("uploads", 2).acquire().await?;
    /// assert_eq!((first.seat(), second.seat()), (Some(0), Some(1)));
    /// assert!(locks.semaphore("uploads", 2).try_acquire().await.unwrap_err().is_contended());
    /// # first.release().await?;
    /// # second.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn semaphore<K>(&self, key: K, limit: u32) -> Acquire
    where
        K: TryInto<LockKey>,
        Error: From<K::Error>,
    {
        let mode = Limit::new(limit).map(|of| Mode::Permit { of });
        Acquire::new(self, key.try_into().map_err(Error::from), mode)
    }

    /// Takes over a lock that was [detached](LockGuard::detach) in this or another process.
    ///
    /// The lease is renewed with the default TTL. To choose another TTL, or to resume a shared lock
    /// or a permit, use [`Acquire::resume`] instead. For example, a permit is resumed with
    /// `locks.semaphore(key, limit).owner_token(token).resume()`.
    ///
    /// **The token works any number of times.** If a queue delivers it twice, both workers resume
    /// the lock with the same fencing token. Use [`pass_on`](LockGuard::pass_on) to prevent that.
    ///
    /// # Errors
    ///
    /// See [`Acquire::resume`].
    ///
    /// # Cancel safety
    ///
    /// See [`Acquire::resume`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// let token = locks.lock("upload/7").acquire().await?.detach().await;
    ///
    /// // In the process that takes over:
    /// let guard = locks.resume("upload/7", token).await?;
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn resume<K>(&self, key: K, token: OwnerToken) -> Result<LockGuard>
    where
        K: TryInto<LockKey>,
        Error: From<K::Error>,
    {
        self.lock(key).owner_token(token).resume().await
    }

    /// Returns the current holders of a key, without side effects (guarantee I1).
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) | the provider lacks [`Capability::Inspect`] |
    /// | [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) | the key is invalid |
    /// | any other | the backend failed |
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, since it only reads.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// assert!(locks.inspect("invoice/42").await?.is_free());
    ///
    /// let guard = locks.lock("invoice/42").metadata("billing@host-3").acquire().await?;
    /// let occupancy = locks.inspect("invoice/42").await?;
    /// let holder = occupancy.holder().expect("the key is held");
    /// assert_eq!((holder.owner(), holder.fencing()), (guard.owner(), guard.fencing_token()));
    /// println!("held by {}", holder.metadata());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn inspect<K>(&self, key: K) -> Result<Occupancy>
    where
        K: TryInto<LockKey>,
        Error: From<K::Error>,
    {
        let name = self.info().name_arc();
        let unkeyed = |error: Error| error.in_operation(Operation::Inspect, None, name);
        let key = key.try_into().map_err(|error| unkeyed(Error::from(error)))?;
        self.engine.inspect(&key).await
    }

    /// Checks that the provider has all of the given capabilities.
    ///
    /// Call this at startup to detect an unsuitable store early. A service with several replicas
    /// should require [`Capability::CrossProcess`], which rules out `memory://`.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported), naming the provider and
    /// the first missing capability.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// use leasehold::Capability;
    ///
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// locks.require([Capability::Fencing, Capability::Queue])?; // at startup
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn require(&self, needed: impl IntoIterator<Item = Capability>) -> Result<()> {
        self.capabilities().require(self.info().name(), needed)
    }

    /// Returns the provider's capabilities.
    pub fn capabilities(&self) -> Capabilities {
        Capabilities::of(&*self.engine.provider)
    }

    /// Returns the provider's name, limits and other properties.
    pub fn info(&self) -> &ProviderInfo {
        self.engine.provider.info()
    }

    /// Returns the name that identifies this client in events, if it has one.
    pub fn name(&self) -> Option<&str> {
        self.engine.source.client.as_deref()
    }

    /// Returns how many locks this client and its clones currently hold or are acquiring.
    ///
    /// See [`Counts`] for how the numbers behave when there is no observer.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// let counts = locks.counts();
    /// println!("locks_held {}\nlocks_acquiring {}", counts.held, counts.acquiring);
    /// # Ok(())
    /// # }
    /// ```
    pub fn counts(&self) -> Counts {
        self.engine.source.counters.counts()
    }

    /// Waits for this client and its clones to finish their background work.
    ///
    /// Await this before the process exits. It first waits for dropped guards to be released and
    /// for dropped acquisitions to be rolled back, which can take up to a minute if requests fail
    /// and are retried. That includes the [tasks](crate::Lease::spawn) that postpone a release. It
    /// then waits for the observer to catch up, like [`flush`](Self::flush), and up to a second for
    /// the `tracing` subscriber to receive the lines about renewals.
    ///
    /// Wrap the call in a timeout, as in the example. Any key that has not been released by then
    /// stays locked until its TTL expires.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The background work continues.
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
    /// drop(locks.lock("invoice/42").acquire().await?); // released in the background
    ///
    /// if tokio::time::timeout(Duration::from_secs(5), locks.drain()).await.is_err() {
    ///     eprintln!("some keys stay locked until their TTL expires");
    /// }
    /// assert!(locks.inspect("invoice/42").await?.is_free());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn drain(&self) {
        self.engine.source.counters.wait_for_background().await;
        self.flush().await;
        if self.engine.clock.__is_system() {
            crate::__private::log::flush().await;
        }
    }

    /// Waits until the observer has received every event reported before this call.
    ///
    /// Returns immediately if there is no observer. If the observer hangs, so does this method, so
    /// wrap it in a timeout.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The events are still delivered.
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
    /// let flushed = tokio::time::timeout(Duration::from_secs(1), locks.flush());
    /// if flushed.await.is_err() {
    ///     eprintln!("the observer did not receive the last events");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn flush(&self) {
        self.engine.reporter.flush().await;
    }

    /// Returns the clock used to measure leases.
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
    /// let guard = locks.lock("invoice/42").ttl(Duration::from_secs(30)).acquire().await?;
    /// let until = guard.held_until().expect("it is held");
    /// let left = until.since(locks.clock().now());
    /// assert!(left > Duration::from_secs(25) && left < Duration::from_secs(30));
    /// # Ok(())
    /// # }
    /// ```
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.engine.clock
    }

    /// Sends a recipe's event to this client's log and observer. `name` identifies the recipe.
    ///
    /// `lock-recipes` calls this, and so can your own recipes if they should appear in the same
    /// metrics.
    pub fn report(&self, name: &LockKey, event: RecipeEvent) {
        let Engine { reporter, clock, source, .. } = &*self.engine;
        source.local_store.check(name, &event);
        let kind = EventKind::Recipe(event);
        if reporter.is_listening(kind.level()) {
            reporter.report(Event::new(source, clock.now(), name, None, kind));
        }
    }

    /// Records that a configuration chose this client's store, with the given setting.
    ///
    /// A process-local store may then be an accident, which it is not if the code has built it.
    pub(crate) fn mark_as_configured(&self, provider: &str, setting: String) {
        if self.info().is_process_local() {
            self.engine.source.local_store.enable(provider, setting);
        }
    }
}
