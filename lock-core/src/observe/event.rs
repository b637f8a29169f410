//! Lock events and their outcomes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tracing::Level;

use super::counts::{Counters, Counts};
use super::local_store::LocalStoreWarning;
use super::recipe::RecipeEvent;
use super::request::RequestOutcome;
use crate::backend::{Mode, Release, Verb};
use crate::clock::Moment;
use crate::error::{Effort, Error, ErrorKind};
use crate::loss::Loss;
use crate::value::{FencingToken, LockKey, OwnerFingerprint};

/// Something that happened to a lock.
///
/// Events never contain an owner token. For metric labels, use [`client`](Event::client),
/// [`provider`](Event::provider) and the names of kinds and outcomes. Use the key only in logs,
/// because its cardinality can be very high.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::observe::Event;
///
/// fn line(event: &Event) -> String {
///     format!("lock_{}{{provider=\"{}\"}} 1", event.kind().name(), event.provider())
/// }
///
/// fn log(event: &Event) {
///     println!("{}: {:?}", event.key(), event.kind());
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Event {
    source: Arc<Source>,
    at: Moment,
    key: LockKey,
    subject: Option<Subject>,
    kind: EventKind,
}

/// The client that reported an event.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) provider: Arc<str>,
    pub(crate) client: Option<Arc<str>>,
    /// The client's lock counters.
    pub(crate) counters: Counters,
    /// The client's id, unique within this process.
    pub(crate) id: u64,
    pub(crate) local_store: LocalStoreWarning,
}

impl Source {
    pub(crate) fn new(provider: Arc<str>, client: Option<Arc<str>>) -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        let counters = Counters::default();
        let id = LAST.fetch_add(1, Ordering::Relaxed) + 1;
        Self { provider, client, counters, id, local_store: LocalStoreWarning::disabled() }
    }
}

/// Correlates the events of an acquisition and of the resulting hold.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject {
    pub(crate) id: u64,
    pub(crate) owner: OwnerFingerprint,
    pub(crate) mode: Mode,
}

impl Event {
    pub(crate) fn new(
        source: &Arc<Source>,
        at: Moment,
        key: &LockKey,
        subject: Option<Subject>,
        kind: EventKind,
    ) -> Self {
        Self { source: Arc::clone(source), at, key: key.clone(), subject, kind }
    }

    /// Returns the provider's name.
    pub fn provider(&self) -> &str {
        &self.source.provider
    }

    /// Returns the client's name, from the configuration or
    /// [`ClientBuilder::name`](crate::ClientBuilder::name).
    pub fn client(&self) -> Option<&str> {
        self.source.client.as_deref()
    }

    /// Returns the client's id, which is unique within this process and shared only by its clones.
    pub fn client_id(&self) -> u64 {
        self.source.id
    }

    /// Returns the client's current counts, which may be more recent than the event.
    ///
    /// Use this for gauges. A gauge computed from the events would drift whenever one was dropped.
    pub fn counts(&self) -> Counts {
        self.source.counters.counts()
    }

    pub(super) fn count_as_dropped(&self) {
        self.source.counters.count_dropped();
    }

    /// Returns when the event happened, on the [client's clock](crate::LockClient::clock).
    pub fn at(&self) -> Moment {
        self.at
    }

    /// Returns the lock's key.
    pub fn key(&self) -> &LockKey {
        &self.key
    }

    /// Returns an id shared by all events of one acquisition and the resulting hold.
    ///
    /// The id is unique within the process and stays the same even if the acquisition switches to a
    /// new owner token. Returns `None` for events that are not part of an acquisition, such as an
    /// inspect request.
    pub fn id(&self) -> Option<u64> {
        self.subject.map(|subject| subject.id)
    }

    /// Returns the owner token's fingerprint, which matches what inspecting the key reports.
    pub fn owner(&self) -> Option<OwnerFingerprint> {
        self.subject.map(|subject| subject.owner)
    }

    /// Returns the claim's mode.
    pub fn mode(&self) -> Option<Mode> {
        self.subject.map(|subject| subject.mode)
    }

    /// Returns what happened.
    pub fn kind(&self) -> &EventKind {
        &self.kind
    }

    /// Logs the event with `tracing`.
    pub(super) fn trace(&self) {
        let provider = self.provider();
        let key = &self.key;
        let owner = self.owner().map(tracing::field::display);

        match &self.kind {
            EventKind::AcquireStarted => tracing::trace!(provider, %key, owner, "acquiring"),
            EventKind::Waiting { remaining } => {
                tracing::debug!(provider, %key, ?remaining, "held by another owner, waiting");
            }
            EventKind::AcquireEnded { outcome, effort: Effort { attempts, waited }, .. } => {
                let fencing = outcome.fencing().map(FencingToken::as_u64);
                let outcome = outcome.name();
                tracing::debug!(provider, %key, owner, outcome, fencing, attempts, ?waited,
                    "acquisition ended");
            }
            EventKind::HoldStarted { fencing, resumed } => {
                let fencing = fencing.map(FencingToken::as_u64);
                tracing::trace!(provider, %key, owner, fencing, resumed, "holding");
            }
            EventKind::Renewed { ttl } => tracing::trace!(provider, %key, ?ttl, "renewed"),
            EventKind::AtRisk { failures, cause } => {
                tracing::warn!(provider, %key, failures, %cause, "renewal failed, lock at risk");
            }
            EventKind::HoldEnded { outcome: HoldOutcome::Lost(loss), held } => {
                tracing::warn!(provider, %key, owner, %loss, ?held, "lost");
            }
            EventKind::HoldEnded { outcome, held } => {
                tracing::debug!(provider, %key, owner, outcome = outcome.name(), ?held, "hold ended");
            }
            EventKind::Released { answer, .. } => {
                tracing::debug!(provider, %key, ?answer, "released");
            }
            EventKind::ReleaseFailed { cause } => {
                tracing::warn!(provider, %key, %cause, "release failed, the key will expire with its TTL");
            }
            EventKind::Undone => {
                tracing::debug!(provider, %key, "undid an acquisition without a known outcome");
            }
            EventKind::Request { verb, took, outcome } => {
                let verb = verb.name();
                let outcome = outcome.name();
                tracing::trace!(provider, %key, owner, verb, ?took, outcome, "request");
            }
            EventKind::Recipe(event) => event.trace(provider, key),
        }
    }
}

/// The type and details of an [`Event`].
///
/// Every acquisition and every hold reports a start and exactly one matching end, so a gauge can
/// count them up and down:
///
/// ```text
///   AcquireStarted                                  (resume)
///         │  Waiting, at most once                     │
///         ▼                                            │
///   AcquireEnded ─── Acquired ──────▶ HoldStarted ◀────┘
///         │                               │  Renewed, AtRisk
///         │ NotAcquired, Dropped          ▼
///         ▼                           HoldEnded
///         ∎                               │ GivenBack; Lost, when its guard is released or dropped
///                                         ▼
///                                     Released or ReleaseFailed
/// ```
///
/// These kinds are not shown in the diagram:
///
/// | kind | when |
/// |---|---|
/// | [`Request`](Self::Request), [`Recipe`](Self::Recipe) | at any time |
/// | [`Undone`](Self::Undone), or [`ReleaseFailed`](Self::ReleaseFailed) in its place | at any time after an attempt that got no response, even after the acquisition has ended |
///
/// An acquisition that is rejected before its first request, for example because of an invalid key,
/// reports no events.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::observe::EventKind;
///
/// /// The change to apply to a gauge of held locks.
/// fn change(kind: &EventKind) -> i64 {
///     match kind {
///         EventKind::HoldStarted { .. } => 1,
///         EventKind::HoldEnded { .. } => -1,
///         _ => 0,
///     }
/// }
///
/// assert_eq!(change(&EventKind::Undone), 0);
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum EventKind {
    /// An acquisition started. [`AcquireEnded`](Self::AcquireEnded) will follow.
    AcquireStarted,
    /// An acquisition started waiting, because the key is held or other waiters are ahead of it.
    #[non_exhaustive]
    Waiting {
        /// The time left on the holder's lease, if the store reports it.
        remaining: Option<Duration>,
    },
    /// An acquisition ended.
    #[non_exhaustive]
    AcquireEnded {
        /// How it ended.
        outcome: AcquireOutcome,
        /// How many attempts it made, and how long it took.
        effort: Effort,
        /// Whether it was on [standby](crate::Acquire::standby).
        standby: bool,
    },
    /// A lock is now held. [`HoldEnded`](Self::HoldEnded) will follow.
    #[non_exhaustive]
    HoldStarted {
        /// The grant's fencing token.
        fencing: Option<FencingToken>,
        /// Whether the lock was resumed, in which case there are no preceding acquisition events.
        resumed: bool,
    },
    /// A lease was renewed.
    #[non_exhaustive]
    Renewed {
        /// The TTL that the lease was renewed with.
        ttl: Duration,
    },
    /// A renewal failed. The lock is still held, and renewals continue (guarantee G3).
    #[non_exhaustive]
    AtRisk {
        /// The number of consecutive failed renewals.
        failures: u32,
        /// The error from the last renewal.
        cause: Error,
    },
    /// A lock is no longer held, as reported by [`Lease::is_held`](crate::Lease::is_held).
    ///
    /// The store may not know this yet. Its response is reported by [`Released`](Self::Released).
    #[non_exhaustive]
    HoldEnded {
        /// How it ended.
        outcome: HoldOutcome,
        /// How long the lock was held, not counting any time past its deadline.
        held: Duration,
    },
    /// The store responded to a release.
    #[non_exhaustive]
    Released {
        /// The store's response.
        answer: Release,
        /// Whether the response reveals a loss that no earlier event has reported.
        lost: bool,
    },
    /// A background release ran out of retries. The key will be freed when its TTL expires.
    #[non_exhaustive]
    ReleaseFailed {
        /// The error from the last try.
        cause: Error,
    },
    /// An acquisition with an unknown outcome was undone (guarantee U1).
    Undone,
    /// A request to the store finished. A batch renewal reports one event per lock.
    #[non_exhaustive]
    Request {
        /// The operation.
        verb: Verb,
        /// The time until the request got a response, failed or was dropped.
        took: Duration,
        /// The store's response, or the reason there was none.
        outcome: RequestOutcome,
    },
    /// Something happened in a job, election or other recipe.
    Recipe(RecipeEvent),
}

impl EventKind {
    /// Returns the level at which the event is logged.
    #[inline]
    pub(crate) const fn level(&self) -> Level {
        match self {
            Self::AcquireStarted
            | Self::HoldStarted { .. }
            | Self::Renewed { .. }
            | Self::Request { .. } => Level::TRACE,
            Self::AtRisk { .. }
            | Self::ReleaseFailed { .. }
            | Self::HoldEnded { outcome: HoldOutcome::Lost(_), .. } => Level::WARN,
            Self::Waiting { .. }
            | Self::AcquireEnded { .. }
            | Self::HoldEnded { .. }
            | Self::Released { .. }
            | Self::Undone => Level::DEBUG,
            Self::Recipe(event) => event.level(),
        }
    }

    /// Returns a short name such as `acquire_started`, for use as a metric label.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::AcquireStarted => "acquire_started",
            Self::Waiting { .. } => "waiting",
            Self::AcquireEnded { .. } => "acquire_ended",
            Self::HoldStarted { .. } => "hold_started",
            Self::Renewed { .. } => "renewed",
            Self::AtRisk { .. } => "at_risk",
            Self::HoldEnded { .. } => "hold_ended",
            Self::Released { .. } => "released",
            Self::ReleaseFailed { .. } => "release_failed",
            Self::Undone => "undone",
            Self::Request { .. } => "request",
            Self::Recipe(event) => event.name(),
        }
    }
}

/// How an acquisition ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AcquireOutcome {
    /// The lock was granted, and a hold begins.
    #[non_exhaustive]
    Acquired {
        /// The grant's fencing token.
        fencing: Option<FencingToken>,
    },
    /// The acquisition failed with an error of this kind.
    NotAcquired(ErrorKind),
    /// The acquisition's future was dropped.
    Dropped,
}

impl AcquireOutcome {
    /// Returns a short name for use as a metric label.
    ///
    /// The name is `acquired`, `dropped`, or the [name of the error kind](ErrorKind::name).
    pub const fn name(self) -> &'static str {
        match self {
            Self::Acquired { .. } => "acquired",
            Self::NotAcquired(kind) => kind.name(),
            Self::Dropped => "dropped",
        }
    }

    fn fencing(self) -> Option<FencingToken> {
        match self {
            Self::Acquired { fencing } => fencing,
            Self::NotAcquired(_) | Self::Dropped => None,
        }
    }
}

/// How a hold ended.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum HoldOutcome {
    /// The holder released the lock or dropped its guard.
    ///
    /// The release may still reveal an undetected loss, in which case [`EventKind::Released`]
    /// reports [`Release::NotHeld`].
    GivenBack,
    /// The lock was lost (guarantee G2), whether or not the holder noticed.
    Lost(Loss),
    /// The lock was [detached](crate::LockGuard::detach) to be resumed elsewhere. The key stays
    /// locked.
    Detached,
    /// The guard was [forgotten](crate::LockGuard::forget). The key stays locked until its TTL
    /// expires.
    Forgotten,
}

impl HoldOutcome {
    /// Returns a short name for use as a metric label.
    ///
    /// The name is `given_back`, `detached`, `forgotten`, or the [name of the loss](Loss::name).
    pub const fn name(&self) -> &'static str {
        match self {
            Self::GivenBack => "given_back",
            Self::Lost(loss) => loss.name(),
            Self::Detached => "detached",
            Self::Forgotten => "forgotten",
        }
    }
}
