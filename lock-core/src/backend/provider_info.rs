//! A provider's description of itself.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use super::identity::Identity;
use super::polling::Polling;
use super::{Capabilities, Capability, Limit, Mode};
use crate::clock::Clock;
use crate::error::{Error, ErrorKind, Result};
use crate::jitter::Jitter;
use crate::limiter::RequestLimiter;
use crate::value::{LockKey, Ttl};

/// A provider's name, guarantees and limits, and optionally its clock.
///
/// # Examples
///
/// ```
/// use lock_core::backend::{ProviderInfo, Ttl};
///
/// let day = Ttl::new(std::time::Duration::from_hours(24))?;
/// let info = ProviderInfo::new("files").with_fencing(true).with_ttls(Ttl::MIN..=day);
/// assert_eq!(info.declared().to_string(), "fencing");
/// assert_eq!(
///     info.check_ttl(Ttl::new(2 * day.as_duration())?).unwrap_err().to_string(),
///     "the TTL 2days is out of range for the provider `files`, which supports 1ms to 1day"
/// );
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct ProviderInfo {
    name: Arc<str>,
    fencing: bool,
    metadata: bool,
    server_clock: bool,
    shared_locks: bool,
    semaphores: bool,
    process_local: bool,
    resending: bool,
    current_reads: bool,
    tickets_only: bool,
    pub(crate) has_concurrent_permits: bool,
    pub(crate) has_shared_writes: bool,
    pub(crate) has_lasting_places: bool,
    ttls: RangeInclusive<Ttl>,
    ttl_granularity: Duration,
    expiry_delay: Duration,
    max_key_len: usize,
    max_holders: Option<Limit>,
    pub(super) polling: Polling,
    clock: Option<Arc<dyn Clock>>,
    pub(crate) jitter: Jitter,
    pub(super) store: Identity,
    /// Shared by all of the provider's clients, because they share its connections.
    limiter: Option<Arc<RequestLimiter>>,
}

impl ProviderInfo {
    /// Describes a provider that declares no capabilities, supports every valid [`Ttl`], and has no
    /// clock.
    pub fn new(name: impl Into<Arc<str>>) -> Self {
        Self {
            name: name.into(),
            fencing: false,
            metadata: false,
            server_clock: false,
            shared_locks: false,
            semaphores: false,
            process_local: false,
            resending: false,
            current_reads: false,
            tickets_only: false,
            has_concurrent_permits: false,
            has_shared_writes: false,
            has_lasting_places: false,
            ttls: Ttl::MIN..=Ttl::MAX,
            ttl_granularity: Duration::ZERO,
            expiry_delay: Duration::ZERO,
            max_key_len: LockKey::MAX_LEN,
            max_holders: None,
            polling: Polling::default(),
            clock: None,
            jitter: Jitter::default(),
            store: Identity::default(),
            limiter: None,
        }
    }

    /// Declares that grants carry fencing tokens ([`Capability::Fencing`], guarantee F1).
    #[must_use]
    pub fn with_fencing(mut self, fencing: bool) -> Self {
        self.fencing = fencing;
        self
    }

    /// Declares that the owner's metadata is stored with the lock ([`Capability::Metadata`]).
    #[must_use]
    pub fn with_metadata(mut self, metadata: bool) -> Self {
        self.metadata = metadata;
        self
    }

    /// Declares that leases expire according to a single clock in the store
    /// ([`Capability::ServerClock`]).
    #[must_use]
    pub fn with_server_clock(mut self, server_clock: bool) -> Self {
        self.server_clock = server_clock;
        self
    }

    /// Declares that a key can have several readers ([`Capability::SharedLocks`], guarantee M1).
    #[must_use]
    pub fn with_shared_locks(mut self, shared_locks: bool) -> Self {
        self.shared_locks = shared_locks;
        self
    }

    /// Declares that a key can be a semaphore ([`Capability::Semaphores`], guarantee P1).
    #[must_use]
    pub fn with_semaphores(mut self, semaphores: bool) -> Self {
        self.semaphores = semaphores;
        self
    }

    /// Declares that locks are visible only to this process and do not exclude others. The provider
    /// then lacks [`Capability::CrossProcess`].
    #[must_use]
    pub fn with_process_local(mut self, process_local: bool) -> Self {
        self.process_local = process_local;
        self
    }

    /// Returns `true` if locks are visible only to this process.
    pub fn is_process_local(&self) -> bool {
        self.process_local
    }

    /// Declares that reads are current: [`inspect`](super::Inspect::inspect) fails rather than
    /// report a held key as free. The default is `false`.
    ///
    /// Idempotency keys then read whether their work is done, instead of trying to lock its record,
    /// which saves a grant and a release. **A stale read would repeat that work.** Do not declare
    /// this if a replica, a cache, an old snapshot or a demoted primary could answer.
    ///
    /// A decorator that may answer `inspect` itself, or send it to another store, must turn this
    /// off in its copy of the inner provider's description.
    #[must_use]
    pub fn with_current_reads(mut self, current_reads: bool) -> Self {
        self.current_reads = current_reads;
        self
    }

    /// Returns `true` if [reads are current](Self::with_current_reads).
    pub fn has_current_reads(&self) -> bool {
        self.current_reads
    }

    /// Returns the declared capabilities.
    ///
    /// Use [`Capabilities::of`] to include those implied by the provider's optional traits.
    pub fn declared(&self) -> Capabilities {
        let all = [
            (Capability::Fencing, self.fencing),
            (Capability::Metadata, self.metadata),
            (Capability::Semaphores, self.semaphores),
            (Capability::ServerClock, self.server_clock),
            (Capability::SharedLocks, self.shared_locks),
        ];
        all.into_iter().filter(|(_, has)| *has).map(|(one, _)| one).collect()
    }

    /// Sets the range of TTLs that the store supports.
    ///
    /// The client rejects other TTLs before sending a request.
    #[must_use]
    pub fn with_ttls(mut self, ttls: RangeInclusive<Ttl>) -> Self {
        self.ttls = ttls;
        self
    }

    /// Sets the clock that clients use to measure leases.
    ///
    /// | where the store is | the store's clock | call `with_clock`? |
    /// |---|---|---|
    /// | remote | its own | no; clients use the [`SystemClock`](crate::clock::SystemClock) |
    /// | in this process | a [`TokioClock`](crate::clock::TokioClock), which tests can pause | yes, with the same clock |
    /// | in this process | `Instant::now()` | no; its tests run in real time |
    /// | on this machine, shared by several processes | a `SystemClock`, which counts from boot on Unix | no |
    #[must_use]
    pub fn with_clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = Some(clock);
        self
    }

    /// Makes the jitter of the provider's clients the same in every run. Only the memory store does
    /// this, because processes that share a real store would renew and retry in step.
    #[doc(hidden)]
    #[must_use]
    pub fn with_jitter_seed(mut self, seed: u64) -> Self {
        self.jitter = Jitter::seeded(seed);
        self
    }

    /// Returns the range of TTLs that the store supports.
    pub fn ttls(&self) -> &RangeInclusive<Ttl> {
        &self.ttls
    }

    /// Declares that the store rounds TTLs up to a multiple of `step`. The default is zero.
    ///
    /// A lease may then expire up to one step late, and the remaining time that the store reports
    /// may be off by another step. The conformance suite allows for both. Clients are unaffected,
    /// because they only rely on a lease never expiring early (guarantee T1).
    #[must_use]
    pub fn with_ttl_granularity(mut self, step: Duration) -> Self {
        self.ttl_granularity = step;
        self
    }

    /// Returns the step to which the store rounds TTLs up, or zero if it keeps them as they are.
    pub fn ttl_granularity(&self) -> Duration {
        self.ttl_granularity
    }

    /// Declares how long a lease may outlast its [rounded](Self::with_ttl_granularity) TTL, for
    /// example until the store's next sweep. The default is zero.
    ///
    /// The conformance suite waits this much longer before it expects a key to be free.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::ProviderInfo;
    /// use std::time::Duration;
    ///
    /// // TTLs are whole seconds, and the store looks for expired leases twice a second.
    /// let info = ProviderInfo::new("mine")
    ///     .with_ttl_granularity(Duration::from_secs(1))
    ///     .with_expiry_delay(Duration::from_millis(500));
    /// ```
    #[must_use]
    pub fn with_expiry_delay(mut self, delay: Duration) -> Self {
        self.expiry_delay = delay;
        self
    }

    /// Returns how long a lease may outlast its rounded TTL.
    pub fn expiry_delay(&self) -> Duration {
        self.expiry_delay
    }

    /// Declares that the driver may send a request more than once.
    ///
    /// The first copy of a release may then free the key while the client sees only the second
    /// copy's response, [`NotHeld`](super::Release::NotHeld). Without this declaration, the client
    /// would report that as a loss (guarantee G4).
    #[must_use]
    pub fn with_resending(mut self, resending: bool) -> Self {
        self.resending = resending;
        self
    }

    /// Reserves [`HandOver`](super::HandOver) for tickets: a release never hands the key to a local
    /// waiter, and the provider does not report the capability.
    ///
    /// The stores built on `lock-register` need this, except for MySQL and SQLite with their queue.
    /// They implement the trait because a ticket has to change owners in one write, but a stream
    /// of hand-overs could keep other clients from ever joining the queue.
    #[doc(hidden)]
    #[must_use]
    pub fn with_hand_overs_for_tickets_only(mut self, tickets_only: bool) -> Self {
        self.tickets_only = tickets_only;
        self
    }

    /// Returns whether hand-overs are reserved for tickets, as in the stores built on
    /// `lock-register`. See `with_hand_overs_for_tickets_only` for the reason.
    #[doc(hidden)]
    pub fn hands_over_tickets_only(&self) -> bool {
        self.tickets_only
    }

    /// Declares that concurrent attempts for the permits of one key do not race each other, so that
    /// a client may ask for several at once.
    ///
    /// Without this, a client's waiters take one permit per round trip. Declare it if the store
    /// decides each attempt in one atomic step. Providers from `lock-register` have it already.
    #[must_use]
    pub fn with_concurrent_permits(mut self) -> Self {
        self.has_concurrent_permits = true;
        self
    }

    /// Declares that the concurrent attempts of a key's readers and permits share one write, and
    /// so do their releases, as in `lock-register`.
    ///
    /// They then share a slot of the [request limit](Self::with_max_requests) too. A permit is
    /// released instead of being handed over, since that would be a write of its own.
    #[doc(hidden)]
    #[must_use]
    pub fn with_shared_writes(mut self) -> Self {
        self.has_shared_writes = true;
        self.with_concurrent_permits()
    }

    /// Declares that a waiter's place in the queue outlasts its process, so that a wait that gives
    /// up should not return before it has left.
    ///
    /// `lock-register` and etcd need this, because they cannot tell that a connection has closed.
    #[doc(hidden)]
    #[must_use]
    pub fn with_lasting_places(mut self) -> Self {
        self.has_lasting_places = true;
        self
    }

    /// Returns `true` if the driver may send a request more than once.
    pub fn may_resend(&self) -> bool {
        self.resending
    }

    /// Sets how many requests the provider can handle concurrently, typically the size of its
    /// connection pool. The default is no limit.
    ///
    /// The client queues further requests by priority: renewals first, most urgent first, then
    /// releases, then everything else. A request can wait for as long as the store keeps
    /// responding, so a burst of acquisitions is slowed down without failing or losing any lock.
    ///
    /// Requests that hang cannot starve the others. The limit applies to each
    /// [shard](super::RenewBatch::shard) separately, and these groups get only a share of it:
    ///
    /// | requests | share |
    /// |---|---|
    /// | all except renewals and releases | four fifths |
    /// | the renewals of one key; its releases; its other requests | a fifth each, growing while they get responses |
    /// | retries of failed requests, and lingering renewals | one less than four fifths |
    /// | all renewals | all but one, unless their backlog keeps getting responses in order |
    ///
    /// A renewal that times out is *lingering*, and keeps its slot until it is dropped. A key may
    /// therefore always use two slots for renewals, the second for the retry. When half of the
    /// retries' share is in use, further lingering renewals are dropped after five seconds. A
    /// renewal may exceed either of the renewals' shares if those in flight all have longer TTLs.
    ///
    /// A [batch](super::Batch) takes one slot, and also counts by its operations against the limit
    /// or 128, whichever is larger.
    ///
    /// With a limit below 5, these shares are too coarse to isolate a key that hangs.
    #[must_use]
    pub fn with_max_requests(mut self, max: usize) -> Self {
        self.limiter = Some(Arc::new(RequestLimiter::new(max)));
        self
    }

    /// Returns the maximum number of concurrent requests, if there is one.
    pub fn max_requests(&self) -> Option<usize> {
        self.limiter.as_ref().map(|limiter| limiter.max())
    }

    /// Returns the limiter for in-flight requests.
    pub(crate) fn limiter(&self) -> Option<&RequestLimiter> {
        self.limiter.as_deref()
    }

    /// Returns the name shown in errors and events.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the name in a form that errors and events can keep without copying.
    pub(crate) fn name_arc(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the provider's clock, if it has one.
    pub fn clock(&self) -> Option<&Arc<dyn Clock>> {
        self.clock.as_ref()
    }

    /// Sets the maximum key length in bytes. [`LockKey::MAX_LEN`] is both the default and the upper
    /// bound.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::LockKey;
    /// use lock_core::backend::ProviderInfo;
    ///
    /// let info = ProviderInfo::new("mysql").with_max_key_len(64); // the limit of `GET_LOCK`
    /// let error = info.check_key(&LockKey::new("k".repeat(65))?).unwrap_err();
    /// assert!(error.is_invalid());
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    #[must_use]
    pub fn with_max_key_len(mut self, bytes: usize) -> Self {
        self.max_key_len = bytes.min(LockKey::MAX_LEN);
        self
    }

    /// Returns the maximum key length in bytes.
    pub fn max_key_len(&self) -> usize {
        self.max_key_len
    }

    /// Checks that a key is short enough for the store. The client does this before sending a
    /// request.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`] if the key is too long.
    pub fn check_key(&self, key: &LockKey) -> Result<()> {
        let len = key.as_str().len();
        let max = self.max_key_len;
        if len <= max {
            return Ok(());
        }
        let name = &self.name;
        let message =
            format!("the lock key has {len} bytes; the limit of the provider `{name}` is {max}");
        Err(Error::new(ErrorKind::Invalid, message))
    }

    /// Sets how many readers or permits can hold a key concurrently. The default is no limit for
    /// readers and [`Limit::MAX`] for permits.
    ///
    /// The client rejects larger semaphores before sending a request. It is up to the store to
    /// reject an excess reader, with [`ErrorKind::Unsupported`].
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::{Limit, Mode, ProviderInfo};
    ///
    /// let info = ProviderInfo::new("files").with_max_holders(Limit::new(100)?);
    /// let permit = Mode::Permit { of: Limit::new(101)? };
    /// assert_eq!(
    ///     info.check_mode(permit).unwrap_err().to_string(),
    ///     "the claim is a permit with limit 101; the provider `files` supports at most 100 per key"
    /// );
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    #[must_use]
    pub fn with_max_holders(mut self, max: Limit) -> Self {
        self.max_holders = Some(max);
        self
    }

    /// Returns how many readers or permits can hold a key concurrently, if the provider sets a
    /// limit.
    pub fn max_holders(&self) -> Option<Limit> {
        self.max_holders
    }

    /// Checks that the store can hold all of a semaphore's permits.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Unsupported`] if the limit is too large.
    pub fn check_mode(&self, mode: Mode) -> Result<()> {
        match (mode.limit(), self.max_holders) {
            (Some(limit), Some(max)) if limit > max => {
                let name = &self.name;
                let message = format!(
                    "the claim is {mode}; the provider `{name}` supports at most {max} per key"
                );
                Err(Error::new(ErrorKind::Unsupported, message))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the store supports a TTL.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`] if it is out of range.
    pub fn check_ttl(&self, ttl: Ttl) -> Result<()> {
        if self.ttls.contains(&ttl) {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Invalid,
            format!(
                "the TTL {ttl} is out of range for the provider `{}`, which supports {} to {}",
                self.name,
                self.ttls.start(),
                self.ttls.end()
            ),
        ))
    }
}
