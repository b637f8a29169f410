//! A provider under test, with what the suite needs to know about it.

mod disguise;
mod during;
mod hook;
mod hooks;
mod monitoring;
mod state;

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_core::clock::{Clock, SystemClock};
use lock_core::{Capabilities, Capability, LockProvider};

use crate::base::pins::Pins;
use disguise::{Disguise, Disguised};
pub use hook::Foreign;
use hook::Hooks;
pub(crate) use state::RunState;

/// The provider that a conformance case tests, with its hooks and timing properties.
///
/// # Examples
///
/// ```
/// use lock_memory::MemoryProvider;
/// use lock_testkit::Subject;
///
/// let store = MemoryProvider::new();
/// let subject = Subject::new(store.clone()).expire_with(move |key| {
///     store.expire_now(&key);
///     async {}
/// });
/// ```
pub struct Subject {
    provider: Arc<dyn LockProvider>,
    another: Option<Arc<dyn LockProvider>>,
    neighbour: Option<Arc<dyn LockProvider>>,
    capabilities: Capabilities,
    expected: Option<Capabilities>,
    clock: Arc<dyn Clock>,
    hooks: Hooks,
    pins: Pins,
    unit: Option<Duration>,
    late: Duration,
    granularity: Duration,
    is_tied_to_one_runtime: bool,
    /// Included in every key, so that cases sharing a server never collide.
    salt: u64,
    during: RunState,
    _guard: Box<dyn Any + Send + Sync>,
}

impl Subject {
    /// Creates a subject from a provider that no other case uses.
    ///
    /// The cases use the provider's clock if it has one, and [`SystemClock`] otherwise.
    pub fn new(provider: impl LockProvider) -> Self {
        let provider: Arc<dyn LockProvider> = Arc::new(provider);
        let provider_clock = provider.info().clock().cloned();
        Self {
            capabilities: Capabilities::of(&*provider),
            expected: None,
            late: provider.info().expiry_delay(),
            granularity: provider.info().ttl_granularity(),
            provider,
            another: None,
            neighbour: None,
            clock: provider_clock.unwrap_or_else(|| Arc::new(SystemClock)),
            hooks: Hooks::default(),
            pins: Pins::default(),
            unit: None,
            is_tied_to_one_runtime: false,
            salt: fastrand::u64(..),
            during: RunState::default(),
            _guard: Box::new(()),
        }
    }

    /// Keeps a value, such as a server, schema or temporary directory, alive until the case
    /// finishes.
    #[must_use]
    pub fn guarded_by(mut self, guard: impl Any + Send + Sync) -> Self {
        self._guard = Box::new(guard);
        self
    }

    /// Adds a second provider for the same keys on the same store, as a second process would have.
    ///
    /// Nearly every case then runs twice: once on the first provider alone, and once with locks and
    /// clients from both. The second run fails if the provider keeps tokens, expiries, tombstones
    /// or queues in its own memory instead of in the store.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_memory::MemoryProvider;
    /// use lock_testkit::Subject;
    ///
    /// // For a store on a server, connect twice.
    /// let store = MemoryProvider::new();
    /// let subject = Subject::new(store.clone()).another(store);
    /// ```
    #[must_use]
    pub fn another(mut self, provider: impl LockProvider) -> Self {
        self.another = Some(Arc::new(provider));
        self
    }

    /// Adds a provider on the same store with a separate key space, such as a different prefix.
    ///
    /// The cases that check key space isolation need it.
    #[must_use]
    pub fn neighbour(mut self, provider: impl LockProvider) -> Self {
        self.neighbour = Some(Arc::new(provider));
        self
    }

    /// Declares the provider's capabilities. One case fails if the actual capabilities differ.
    ///
    /// **Without this, an optional trait that the provider forgets to expose is never tested**,
    /// because the cases for a missing capability are skipped.
    ///
    /// [`Capability::CrossProcess`] is ignored because the suite runs in one process.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::Capability::{Fencing, Inspect, ServerClock};
    /// use lock_testkit::Subject;
    ///
    /// fn subject(provider: impl lock_core::LockProvider) -> Subject {
    ///     Subject::new(provider).expects([Fencing, Inspect, ServerClock])
    /// }
    /// ```
    #[must_use]
    pub fn expects(mut self, capabilities: impl IntoIterator<Item = Capability>) -> Self {
        let is_testable = |one: &Capability| *one != Capability::CrossProcess;
        self.expected = Some(capabilities.into_iter().filter(is_testable).collect());
        self
    }

    /// Pins the cases that are skipped for lack of a capability or hook, so that coverage cannot
    /// shrink unnoticed.
    ///
    /// `list` holds case names separated by whitespace, and `#` starts a comment. A case fails if
    /// it is skipped for such a reason without being listed, or if it passes although it is listed.
    /// Skips that vary between runs, such as those on a slow machine, are only reported.
    ///
    /// The word `@strict` in the list also pins the cases for optional behaviour, such as batching.
    /// In paused time, it pins every skipped case.
    ///
    /// A new version of this crate may add cases, so expect to update the list when you upgrade.
    /// The [crate's documentation](crate#pinning-skipped-cases) shows how to generate it as a file
    /// for [`include_str!`].
    #[must_use]
    pub fn pin_skips(mut self, list: &str) -> Self {
        self.pins = Pins::parse(list);
        self
    }

    /// Sets the time unit in which the cases measure TTLs and waits.
    ///
    /// The default is half a second in real time, and 10 seconds in paused time. Cases send several
    /// requests per unit, so the suite measures the store's latency and raises the unit to ten
    /// round trips if it is shorter. The unit is rounded up to a tenth of a second, and never
    /// exceeds one sixtieth of the longest TTL that the provider supports.
    #[must_use]
    pub fn unit(mut self, unit: Duration) -> Self {
        self.unit = Some(unit);
        self
    }

    /// Declares that a lease may expire up to this much late. It must never expire early (guarantee
    /// T1).
    ///
    /// The default is the provider's
    /// [`expiry_delay`](lock_core::backend::ProviderInfo::with_expiry_delay). Prefer declaring it
    /// there, unless the delay comes from the way your tests set up the store.
    #[must_use]
    pub fn late_by(mut self, late: Duration) -> Self {
        self.late = late;
        self
    }

    /// Declares the resolution of the store's clock, such as one second for a store whose TTLs are
    /// whole seconds.
    ///
    /// The store must round TTLs up to a multiple of `step`, so a lease may expire up to one step
    /// late. The remaining time that it reports may be rounded again, in either direction.
    ///
    /// The default is the provider's
    /// [`ttl_granularity`](lock_core::backend::ProviderInfo::with_ttl_granularity).
    #[must_use]
    pub fn granularity(mut self, step: Duration) -> Self {
        self.granularity = step;
        self
    }

    /// Declares that the provider works only while the runtime that connected it is running.
    ///
    /// Use this only for a backend that wraps the application's own client, and so cannot open a
    /// connection for each runtime. The case that blocks the runtime is then skipped, and the
    /// summary and the report give this declaration as the reason.
    ///
    /// **Such a backend loses its locks if that runtime is blocked for long enough** (guarantee
    /// G3), so say that in its documentation.
    #[must_use]
    pub fn tied_to_one_runtime(mut self) -> Self {
        self.is_tied_to_one_runtime = true;
        self
    }

    /// Turns every exclusive claim into a claim for a semaphore permit with a limit of 1.
    ///
    /// **Call this after adding all providers.**
    ///
    /// If the store supports semaphores, run the suite a second time with this option. Such permits
    /// are mutually exclusive, so every case for exclusive locks must still pass.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_memory::MemoryProvider;
    /// use lock_testkit::{Pace, Subject, conformance};
    ///
    /// conformance!(permits_of_one, Pace::Paused, || async {
    ///     Subject::new(MemoryProvider::new()).with_permits_of_one()
    /// });
    /// # fn main() {}
    /// ```
    #[must_use]
    pub fn with_permits_of_one(self) -> Self {
        self.disguised(&Disguise::Permits)
    }

    /// Turns the first owner of each key into a reader. All other claims stay exclusive.
    ///
    /// **Call this after adding all providers.**
    ///
    /// If the store supports shared locks, run the suite a second time with this option. A single
    /// reader and any number of writers are mutually exclusive, so every case for exclusive locks
    /// must still pass. The hand-over cases are skipped.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_memory::MemoryProvider;
    /// use lock_testkit::{Pace, Subject, conformance};
    ///
    /// conformance!(one_reader, Pace::Paused, || async {
    ///     Subject::new(MemoryProvider::new()).with_one_reader()
    /// });
    /// # fn main() {}
    /// ```
    #[must_use]
    pub fn with_one_reader(self) -> Self {
        self.disguised(&Disguise::OneReader(Arc::default()))
    }

    fn disguised(mut self, disguise: &Disguise) -> Self {
        self.provider = Disguised::provider(self.provider, disguise);
        self.another = self.another.map(|other| Disguised::provider(other, disguise));
        self.neighbour = self.neighbour.map(|other| Disguised::provider(other, disguise));
        self.capabilities = Capabilities::of(&*self.provider);
        self.expected = None;
        self
    }

    /// Returns the provider.
    pub fn provider(&self) -> &Arc<dyn LockProvider> {
        &self.provider
    }
}

impl fmt::Debug for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subject")
            .field("provider", &self.provider)
            .field("unit", &self.unit)
            .finish_non_exhaustive()
    }
}
