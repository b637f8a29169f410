//! Configuring and validating a client.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::acquire::Defaults;
use super::lock_client::LockClient;
use crate::acquiring::Wait;
use crate::backend::{Capabilities, Capability, LockProvider, ProviderInfo};
use crate::clock::{Clock, SystemClock};
use crate::engine::{Engine, ForeignLockers, Latency, Margins, Mint, OwnKeys};
use crate::error::{Error, ErrorKind, Result};
use crate::fairness::Fairness;
use crate::observe::host::Host;
use crate::observe::{Observer, Reporter, Source};
use crate::retry::RetryStrategy;
use crate::value::{Metadata, OwnerToken};

/// A builder for a [`LockClient`].
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use {lock_core::*, lock_memory as memory}; }
/// use leasehold::{Backoff, Capability, LockClient};
/// use std::time::Duration;
///
/// let locks = LockClient::builder(leasehold::memory::MemoryProvider::new())
///     .require([Capability::Fencing])
///     .ttl(Duration::from_secs(10))
///     .wait_at_most(Duration::from_secs(20))
///     .retry(Backoff::fixed(Duration::from_millis(50)))
///     .build()?;
/// # Ok::<(), lock_core::Error>(())
/// ```
#[must_use = "builders do nothing until `build` is called"]
pub struct ClientBuilder {
    provider: Arc<dyn LockProvider>,
    clock: Option<Arc<dyn Clock>>,
    mint: Arc<Mint>,
    observer: Option<Arc<dyn Observer>>,
    host: Option<Arc<dyn Host>>,
    name: Option<Arc<str>>,
    needed: Vec<Capability>,
    request_timeout: Option<Duration>,
    unavailable_after: Option<Duration>,
    stop_margin: Option<Duration>,
    clock_drift: Option<f64>,
    metadata: Option<Result<Metadata>>,
    defaults: Defaults,
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder")
            .field("provider", &self.provider)
            .field("defaults", &self.defaults)
            .finish_non_exhaustive()
    }
}

impl LockClient {
    /// Creates a client with the default settings.
    ///
    /// This never fails. If the provider does not support the default TTL, every acquisition that
    /// does not set its own [`ttl`](crate::Acquire::ttl) fails instead. Use
    /// [`builder`](LockClient::builder) to catch that at startup.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// let locks = LockClient::new(MemoryProvider::new());
    /// let guard = locks.lock("invoice/42").acquire().await?;
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn new(provider: impl LockProvider) -> Self {
        let builder = ClientBuilder::new(Arc::new(provider));
        Self::with(builder, Margins::default(), Reporter::default())
    }

    /// Returns a [`ClientBuilder`] for configuring a client.
    pub fn builder(provider: impl LockProvider) -> ClientBuilder {
        ClientBuilder::new(Arc::new(provider))
    }

    fn with(builder: ClientBuilder, margins: Margins, reporter: Reporter) -> Self {
        let ClientBuilder {
            provider, clock, mint, request_timeout, unavailable_after, name, ..
        } = builder;
        let clock = clock
            .or_else(|| provider.info().clock().cloned())
            .unwrap_or_else(|| Arc::new(SystemClock));
        let jitter = provider.info().jitter.for_new_client();
        let provider_name = Arc::clone(provider.info().name_arc());
        let source = Arc::new(Source::new(provider_name, name));

        let has_metadata = provider.info().declared().has(Capability::Metadata);
        let metadata = builder.metadata.and_then(Result::ok).filter(|_| has_metadata);

        let default_timeout = provider.info().request_timeout();
        let default_timeout = default_timeout.unwrap_or(Self::DEFAULT_REQUEST_TIMEOUT);
        let has_allowances = provider.info().has_allowances();
        // A lease is renewed three times in each TTL.
        let shortest_renewable_ttl = provider.info().write_interval().saturating_mul(3);

        Self {
            engine: Arc::new(Engine {
                provider,
                clock,
                mint,
                jitter,
                reporter,
                source,
                wait_queues: Arc::default(),
                queues_aside: Arc::default(),
                own: OwnKeys::default(),
                coalescer: Default::default(),
                foreign: ForeignLockers::default(),
                latency: Latency::default(),
                request_timeout: request_timeout.unwrap_or(default_timeout),
                is_timeout_chosen: request_timeout.is_some(),
                unavailable_after: unavailable_after.unwrap_or(Self::DEFAULT_UNAVAILABLE_AFTER),
                is_patience_chosen: unavailable_after.is_some(),
                login_pending_at: Default::default(),
                has_allowances,
                shortest_renewable_ttl,
                has_warned_of_short_ttl: Default::default(),
                margins,
            }),
            renewal_queues: Arc::default(),
            defaults: builder.defaults,
            metadata,
        }
    }
}

impl ClientBuilder {
    pub(crate) fn new(provider: Arc<dyn LockProvider>) -> Self {
        Self {
            clock: None,
            mint: Arc::new(OwnerToken::mint),
            observer: None,
            host: None,
            name: None,
            needed: Vec::new(),
            request_timeout: None,
            unavailable_after: None,
            stop_margin: None,
            clock_drift: None,
            metadata: None,
            defaults: Defaults {
                ttl: LockClient::DEFAULT_TTL,
                wait: Wait::AtMost(LockClient::DEFAULT_WAIT),
                retry: None,
                fairness: None,
            },
            provider,
        }
    }

    /// Makes [`build`](Self::build) fail if the provider lacks any of these capabilities.
    pub fn require(mut self, needed: impl IntoIterator<Item = Capability>) -> Self {
        self.needed.extend(needed);
        self
    }

    /// Sets the default TTL for this client's acquisitions. See
    /// [`Acquire::ttl`](crate::Acquire::ttl).
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.defaults.ttl = ttl;
        self
    }

    /// Sets how long acquisitions wait for a held key by default. See
    /// [`Acquire::wait_at_most`](crate::Acquire::wait_at_most).
    pub fn wait_at_most(mut self, wait: Duration) -> Self {
        self.defaults.wait = Wait::AtMost(wait);
        self
    }

    /// Sets the default retry strategy. See [`Acquire::retry`](crate::Acquire::retry).
    pub fn retry(mut self, strategy: impl RetryStrategy) -> Self {
        self.defaults.retry = Some(Arc::new(strategy));
        self
    }

    /// Sets the default [`Fairness`] for this client's acquisitions.
    pub fn fairness(mut self, fairness: Fairness) -> Self {
        self.defaults.fairness = Some(fairness);
        self
    }

    /// Sets the default [metadata](crate::Acquire::metadata), which names the holder of this
    /// client's locks to anyone who inspects them.
    ///
    /// It is ignored if the store lacks [`Capability::Metadata`]. The recipes' markers, elections
    /// and `Responses` keep their own metadata, and so does a job that has a note.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let store = MemoryProvider::new();
    /// let host = std::env::var("HOSTNAME").unwrap_or_default();
    /// let holder = format!("billing@{host}:{}", std::process::id());
    /// let locks = LockClient::builder(store).metadata(holder).build()?;
    ///
    /// let _guard = locks.lock("invoice/42").acquire().await?;
    /// let occupancy = locks.inspect("invoice/42").await?;
    /// assert!(occupancy.holder().unwrap().metadata().to_string().starts_with("billing@"));
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "note")]
    pub fn metadata<M>(mut self, metadata: M) -> Self
    where
        M: TryInto<Metadata>,
        Error: From<M::Error>,
    {
        self.metadata = Some(metadata.try_into().map_err(Error::from));
        self
    }

    /// Sets how long before its lease can expire a lock is declared lost.
    ///
    /// The margin gives the holder time to stop its work. It defaults to a tenth of the TTL, capped
    /// at 5 seconds.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let store = MemoryProvider::new();
    /// // Work that needs two seconds to stop:
    /// let locks = LockClient::builder(store).stop_margin(Duration::from_secs(2)).build()?;
    /// let guard = locks.lock("invoice/42").ttl(Duration::from_secs(30)).acquire().await?;
    /// let error = locks.lock("k").ttl(Duration::from_secs(2)).acquire().await.unwrap_err();
    /// assert!(error.to_string().contains("the stop margin 2s uses up the whole TTL 2s"));
    /// # guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn stop_margin(mut self, margin: Duration) -> Self {
        self.stop_margin = Some(margin);
        self
    }

    /// Sets the maximum drift between the client's and the store's clocks, as a fraction of elapsed
    /// time.
    ///
    /// The client treats a lease as expiring early by this fraction of its TTL (guarantee G1). The
    /// default and minimum is 0.01, or one second in a hundred. Quartz clocks usually drift by less
    /// than 0.0002, but a clock that is being slewed or runs on a busy virtual machine can drift
    /// further.
    ///
    /// # Errors
    ///
    /// [`build`](Self::build) rejects values below 0.01 or above 0.5.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let store = MemoryProvider::new();
    /// let locks = LockClient::builder(store).clock_drift(0.05).build()?;
    /// let guard = locks.lock("invoice/42").ttl(Duration::from_secs(100)).acquire().await?;
    /// assert!(guard.check(Duration::from_secs(95)).is_err());
    /// # Ok(())
    /// # }
    /// ```
    pub fn clock_drift(mut self, part: f64) -> Self {
        self.clock_drift = Some(part);
        self
    }

    /// Sets the timeout for a single backend request.
    ///
    /// The default is [two seconds](LockClient::DEFAULT_REQUEST_TIMEOUT), unless the provider has
    /// [its own](crate::backend::ProviderInfo::with_request_timeout).
    ///
    /// A renewal that outlasts the default counts as failed and is retried, but a late response
    /// still extends the lease (guarantee G6). **A timeout that you set here drops the request**,
    /// so choose one that your store's slowest renewal stays within.
    ///
    /// Some libraries express this as a fraction of the TTL. A factor of 0.1 with a TTL of 8
    /// seconds corresponds to a timeout of 800 ms here.
    ///
    /// If the provider [limits concurrency](crate::backend::ProviderInfo::with_max_requests), time
    /// spent queued behind other requests counts only while the store is not responding to them. A
    /// call to an unresponsive store then fails within the timeout plus a tenth.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// # let store = MemoryProvider::new();
    /// let timeout = Duration::from_millis(500);
    /// let locks = LockClient::builder(store.clone()).request_timeout(timeout).build()?;
    ///
    /// let zero = LockClient::builder(store).request_timeout(Duration::ZERO).build();
    /// assert!(zero.unwrap_err().is_misconfigured());
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn request_timeout(mut self, limit: Duration) -> Self {
        self.request_timeout = Some(limit);
        self
    }

    /// Sets how long an acquisition retries a failing backend.
    ///
    /// After this long, or when the wait times out if that is sooner, the acquisition fails with
    /// [`ErrorKind::Unavailable`]. A [password rotation](crate::connection::Login) has its own
    /// grace period instead.
    ///
    /// The default is five seconds. A wait that has found the key held instead gets the lock's TTL,
    /// but at least 5 and at most 60 seconds, so that it outlasts a failover as the holder does.
    /// The time that you set here applies to both.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use {lock_core::*, lock_memory as memory}; }
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// use std::time::Duration;
    /// use leasehold::memory::{Fault, Faults, Verb};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// let faults = Faults::new();
    /// faults.always(Verb::TryAcquire, Fault::unavailable());
    /// let locks = LockClient::builder(faults.around(MemoryProvider::new()))
    ///     .unavailable_after(Duration::from_millis(50))
    ///     .build()?;
    /// assert!(locks.lock("invoice/42").acquire().await.unwrap_err().is_unavailable());
    /// # Ok(())
    /// # }
    /// ```
    pub fn unavailable_after(mut self, limit: Duration) -> Self {
        self.unavailable_after = Some(limit);
        self
    }

    /// Sets the clock used to measure leases.
    ///
    /// Defaults to the provider's clock if it has one, and to [`SystemClock`] otherwise.
    ///
    /// With any other clock than that, locks are renewed on the runtime that acquired them, and not
    /// while it is blocked. This keeps tests and network simulators deterministic.
    pub fn clock(mut self, clock: impl Clock) -> Self {
        self.clock = Some(Arc::new(clock));
        self
    }

    /// Generates owner tokens with this function instead of [`OwnerToken::mint`].
    ///
    /// **Every call must return a token that has never been returned before.** Two acquisitions
    /// with the same token count as one owner, so both would hold the lock (guarantee E4). Use this
    /// only in tests that need predictable tokens.
    ///
    /// # Errors
    ///
    /// If the function returns an error, the acquisition fails with it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// use std::sync::atomic::{AtomicU8, Ordering};
    /// use leasehold::OwnerToken;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// # let store = MemoryProvider::new();
    /// let next = AtomicU8::new(0);
    /// let mint = move || Ok(OwnerToken::from_bits([next.fetch_add(1, Ordering::Relaxed); 16]));
    /// let locks = LockClient::builder(store).owner_tokens(mint).build()?;
    /// let guard = locks.lock("invoice/42").acquire().await?;
    /// assert_eq!(*guard.owner_token(), OwnerToken::from_bits([0; 16]));
    /// # Ok(())
    /// # }
    /// ```
    pub fn owner_tokens(
        mut self,
        mint: impl Fn() -> Result<OwnerToken> + Send + Sync + 'static,
    ) -> Self {
        self.mint = Arc::new(mint);
        self
    }

    /// Sets the name that identifies the client in its [events](crate::observe::Event::client).
    ///
    /// Clients created from a configuration are named after their entry in it.
    pub fn name(mut self, name: impl Into<Arc<str>>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sends events to an observer, which runs on a dedicated thread.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// use leasehold::observe::{Event, Observer};
    ///
    /// # let store = MemoryProvider::new();
    /// #[derive(Debug)]
    /// struct Log;
    ///
    /// impl Observer for Log {
    ///     fn on_event(&self, event: &Event) {
    ///         println!("{} {} {}", event.provider(), event.kind().name(), event.key());
    ///     }
    /// }
    ///
    /// let locks = LockClient::builder(store).observer(Log).build()?;
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn observer(mut self, observer: impl Observer) -> Self {
        self.observer = Some(Arc::new(observer));
        self
    }

    /// Returns the default TTL and the request timeout, as they have been set so far.
    pub(crate) fn ttl_and_timeout(&self) -> (Duration, Option<Duration>) {
        (self.defaults.ttl, self.request_timeout)
    }

    /// Validates the settings and creates the client.
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`ErrorKind::Unsupported`] | the provider lacks a required capability, or the queue that the fairness setting needs |
    /// | [`ErrorKind::Invalid`] | the default TTL is zero, shorter than the safety margins, or not supported by the provider, or the metadata is too long |
    /// | [`ErrorKind::Misconfigured`] | the request timeout is zero, the clock drift is out of range, or the observer thread could not be started |
    pub fn build(self) -> Result<LockClient> {
        let info = self.provider.info();
        if !self.needed.is_empty() || self.defaults.fairness.is_some() {
            let capabilities = Capabilities::of(&*self.provider);
            capabilities.require(info.name(), self.needed.iter().copied())?;
            self.defaults.fairness(capabilities.has(Capability::Queue), &*self.provider)?;
        }
        self.metadata.clone().transpose()?;
        let margins = Margins::new(self.clock_drift, self.stop_margin)?;
        check_default_ttl(margins, self.defaults.ttl, info)?;
        if self.request_timeout == Some(Duration::ZERO) {
            let message = "the request timeout must be greater than zero";
            return Err(Error::new(ErrorKind::Misconfigured, message));
        }
        let reporter = match &self.observer {
            Some(observer) => Reporter::start(Arc::clone(observer))?,
            None => Reporter::default(),
        };
        let reporter = self.host.iter().cloned().fold(reporter, Reporter::with_host);
        Ok(LockClient::with(self, margins, reporter))
    }
}

/// Puts the client in a simulated process.
pub fn with_host(builder: ClientBuilder, host: Arc<dyn Host>) -> ClientBuilder {
    ClientBuilder { host: Some(host), ..builder }
}

/// Rejects a default TTL that would make every acquisition using it fail.
fn check_default_ttl(margins: Margins, ttl: Duration, info: &ProviderInfo) -> Result<()> {
    let ttl = margins.usable_ttl(ttl)?;
    margins.usable_part(ttl)?;
    if info.check_ttl(ttl).is_ok() {
        return Ok(());
    }
    let shortest = info.ttls().start();
    let longest = info.ttls().end();
    Err(Error::new(
        ErrorKind::Invalid,
        format!(
            "the default TTL {ttl} is out of range for the provider `{}`, which supports {shortest} to \
             {longest}; set a default within that range, with `ClientBuilder::ttl` or the `ttl` of a \
             `ProviderConfig`, or configure the provider to support {ttl}",
            info.name()
        ),
    ))
}
