//! The settings and mutable state of a held lock, free of clocks and I/O.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::renewal_queue::RenewalQueues;
use super::validity::Validity;
use crate::backend::Release;
use crate::clock::Moment;
use crate::engine::wait_queue::HandOverChain;
use crate::error::Error;
use crate::loss::{AtRisk, Loss};
use crate::observe::HoldOutcome;

/// How late a timer may fire on a runtime that is not blocked.
const TIMER_SLACK: Duration = Duration::from_millis(100);

/// The caller's settings for holding a lock.
#[derive(Clone, Debug)]
pub(crate) struct HoldSettings {
    /// Where the lock's renewals are scheduled.
    pub(crate) renewal_queues: Arc<RenewalQueues>,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) renewals: Renewals,
}

/// The renewal settings of a held lock.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Renewals {
    /// The renewal interval, or `None` for a third of the TTL.
    pub(crate) every: Option<Duration>,
    /// The timeout for one renewal, applied in addition to the request timeout.
    pub(crate) timeout: Option<Duration>,
    /// The number of consecutive failed renewals after which the lock is declared lost.
    pub(crate) max_failures: Option<NonZeroU32>,
}

/// The mutable state of a held lock.
#[derive(Debug)]
pub(super) struct State {
    pub(super) validity: Validity,
    /// An earlier attempt had an unknown outcome, so a late copy of it may still take the key.
    pub(super) stray: bool,
    /// See [`HandOverChain`].
    pub(super) bypasses: u8,
    /// A request that changes the lease is within its timeout. Only one at a time can be.
    pub(super) busy: bool,
    /// The lease is renewed in the background.
    pub(super) auto_renewing: bool,
    /// The next background renewal has been polled, although it may still be waiting for a slot.
    pub(super) renewal_started: bool,
    /// The lock was resumed, so the claim lacks the metadata that is in the store.
    pub(super) resumed: bool,
    /// Boxed to keep a hold small, since a client may have ten thousand.
    pub(super) cold: Option<Box<ColdState>>,
    /// How the hold ended. The first outcome is final.
    pub(super) over: Option<HoldOutcome>,
    /// The hold is included in the client's counts, which lasts until its end is reported.
    pub(super) counted: bool,
    /// The loss has been reported.
    pub(super) reported_lost: bool,
    pub(super) releasing: Releasing,
}

/// State that most locks never need.
#[derive(Debug, Default)]
pub(super) struct ColdState {
    pub(super) renewals: Renewals,
    /// The end of the maximum hold time. Renewals do not extend it.
    pub(super) hold_until: Option<Moment>,
    /// When the [`HandOverChain`] began, if the lock was handed over.
    pub(super) unbroken_since: Option<Moment>,
    /// The longest TTL that the store may have applied, or zero if no renewal has changed the TTL.
    pub(super) longest_ttl: Duration,
    /// The total number of failed renewals, never reset.
    pub(super) failures: u64,
    /// The renewals that have failed since the last one succeeded.
    pub(super) failing: Option<Failing>,
    /// How many renewals have timed out, but are still [waited for](super::lingering).
    pub(super) lingering: u32,
    /// When one of those last succeeded, early enough to make the retries needless.
    pub(super) retries_needless_at: Moment,
    pub(super) detachment: Detachment,
    /// The next renewal skips batching, because batches are failing while single renewals succeed.
    pub(super) renews_alone: bool,
    /// Cancelled when the lock is lost. Created on first use.
    pub(super) cancellation: Option<CancellationToken>,
    /// How many [tasks](super::tasks) postpone the release of a dropped guard.
    pub(super) tasks: usize,
    /// The work was interrupted, and its tasks may keep the lock until this time.
    pub(super) tasks_until: Option<Moment>,
    /// The guard has been dropped, so the last of those tasks releases the lock.
    pub(super) is_release_postponed: bool,
}

/// The progress of the wait for the [last renewal](super::last_renewal).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Detachment {
    #[default]
    None,
    Waiting,
    Done,
}

/// A series of failed renewals.
#[derive(Debug)]
pub(super) struct Failing {
    pub(super) risk: AtRisk,
    /// When the first of them began.
    pub(super) since: Moment,
    pub(super) longest_wait: Duration,
    /// The last error, except for timeouts of the last retries, which are misleadingly short.
    pub(super) telling: Error,
}

impl Failing {
    /// Returns why the renewals failed, with a summary of the series.
    pub(super) fn cause(&self, now: Moment) -> Error {
        let Self { risk: AtRisk { failures, .. }, since, longest_wait, telling: cause } = self;
        if *failures == 1 {
            return cause.clone();
        }
        let time = now.since(*since);
        cause.clone().prefixed(format_args!(
            "{failures} renewals failed in {time:.1?}, and the longest wait was \
             {longest_wait:.1?}; the cause"
        ))
    }
}

impl ColdState {
    /// Returns whether the next renewal skips batching. The last one before the holder gives up
    /// always does, because a batch can fail on account of another key.
    pub(super) fn avoids_batches(&self) -> bool {
        let failures = self.failing.as_ref().map_or(0, |failing| failing.risk.failures);
        self.renews_alone || self.renewals.max_failures.is_some_and(|max| failures >= max.get() - 1)
    }

    /// Creates the state from the caller's settings, or returns `None` if there are none.
    pub(super) fn new(
        max_hold: Option<Duration>,
        renewals: Renewals,
        sent: Moment,
    ) -> Option<Box<Self>> {
        if max_hold.is_none() && renewals == Renewals::default() {
            return None;
        }
        let hold_until = max_hold.map(|limit| sent.after(limit));
        Some(Box::new(Self { renewals, hold_until, ..Self::default() }))
    }
}

impl State {
    /// Returns the hand-over chain that led to this hold.
    pub(super) fn chain(&self) -> HandOverChain {
        let since = self.cold.as_ref().and_then(|cold| cold.unbroken_since);
        HandOverChain { bypasses: self.bypasses, since: since.unwrap_or(Moment::NEVER) }
    }

    /// Returns the end of the maximum hold time.
    pub(super) fn hold_until(&self) -> Moment {
        self.cold.as_ref().and_then(|cold| cold.hold_until).unwrap_or(Moment::NEVER)
    }

    /// Returns the time until which the lock is guaranteed, unless the hold has ended (guarantee
    /// G1).
    pub(super) fn deadline(&self) -> Moment {
        self.validity.deadline().min(self.hold_until())
    }

    pub(super) fn loss_by_time(&self, now: Moment) -> Loss {
        if self.hold_until() <= now {
            return Loss::MaxHold;
        }
        let cause = self.failing().map(|failing| failing.cause(now));
        let was_attempted = self.renewal_started || cause.is_some();
        // A renewal that keeps being polled notices the loss by the deadline.
        let is_late = now > self.deadline().after(TIMER_SLACK);
        Loss::Expired { stalled: self.auto_renewing && (!was_attempted || is_late), cause }
    }

    pub(super) fn at_risk(&self) -> Option<&AtRisk> {
        self.failing().map(|failing| &failing.risk)
    }

    fn failing(&self) -> Option<&Failing> {
        self.cold.as_ref()?.failing.as_ref()
    }

    pub(super) fn detachment(&self) -> Detachment {
        self.cold.as_ref().map_or(Detachment::None, |cold| cold.detachment)
    }

    /// Returns whether a renewal may be sent. None may after a release (guarantee G4).
    pub(super) fn may_renew(&self) -> bool {
        self.over.is_none() && self.detachment() == Detachment::None
    }

    /// Returns whether a lingering renewal has succeeded since a retry `began`.
    pub(super) fn is_retry_needless(&self, began: Moment) -> bool {
        self.cold.as_ref().is_some_and(|cold| began < cold.retries_needless_at)
    }

    pub(super) fn has_lingering(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.lingering > 0)
    }
}

/// The progress of a lock's release.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Releasing {
    /// The next request is the first, and may be part of a batch.
    pub(super) may_batch: bool,
    /// Whether the local deadline had passed when the first release request was sent.
    pub(super) late: Option<bool>,
    /// A request may have taken effect without a response.
    pub(super) unconfirmed: bool,
    /// The first response, which later ones never replace.
    pub(super) outcome: Option<ReleaseOutcome>,
    /// Nothing is left to send, not even to block a late copy of a request.
    pub(super) is_settled: bool,
}

/// The first response to a release, and whether the lock was held up to that point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReleaseOutcome {
    /// The backend's response.
    pub(super) response: Release,
    /// The response does not prove a loss.
    pub(super) in_time: bool,
}

impl ReleaseOutcome {
    pub(super) fn new(response: Release, excused: bool) -> Self {
        Self { response, in_time: response != Release::NotHeld || excused }
    }
}
