//! What a hold remembers about its renewals, apart from their effect on its deadline.

use std::num::NonZeroU32;
use std::time::Duration;

use super::failure::Failing;
use crate::clock::Moment;
use crate::error::Error;
use crate::loss::AtRisk;

/// The renewal settings of a held lock.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct RenewalSettings {
    /// The renewal interval, or `None` for a third of the TTL.
    pub(crate) every: Option<Duration>,
    /// The timeout for one renewal, applied in addition to the request timeout.
    pub(crate) timeout: Option<Duration>,
    /// The number of consecutive failed renewals after which the lock is declared lost.
    pub(crate) max_failures: Option<NonZeroU32>,
}

/// The state of a hold's renewals. Ordinary, successful renewals leave it unchanged.
#[derive(Debug, Default)]
pub(crate) struct RenewalState {
    pub(super) settings: RenewalSettings,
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
    /// Until when the other locks in a lingering batch need it, even if this one is detached.
    pub(super) batch_needed_until: Moment,
    pub(super) detachment: Detachment,
    /// The next renewal skips batching, because batches are failing while single renewals succeed.
    pub(super) renews_alone: bool,
}

/// The progress of the wait for the [last renewal](super::last).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Detachment {
    #[default]
    None,
    Waiting,
    Done,
}

impl RenewalState {
    pub(crate) fn new(settings: RenewalSettings) -> Self {
        Self { settings, ..Self::default() }
    }

    pub(crate) fn longest_ttl(&self) -> Duration {
        self.longest_ttl
    }

    pub(crate) fn total_failures(&self) -> u64 {
        self.failures
    }

    /// Describes the renewals that have failed since the last one succeeded, if there are any.
    pub(crate) fn at_risk(&self) -> Option<&AtRisk> {
        self.failing.as_ref().map(Failing::risk)
    }

    /// Summarizes those failures in one error.
    pub(crate) fn cause_of_failures(&self, now: Moment) -> Option<Error> {
        self.failing.as_ref().map(|failing| failing.cause(now))
    }

    /// Returns whether no renewal may start, because the lock is being detached or passed on.
    pub(crate) fn is_stopped(&self) -> bool {
        self.detachment != Detachment::None
    }

    /// Returns whether the next renewal skips batching. The last one before the holder gives up
    /// always does, because a batch can fail on account of another key.
    pub(super) fn avoids_batches(&self) -> bool {
        let failures = self.at_risk().map_or(0, |risk| risk.failures);
        self.renews_alone || self.settings.max_failures.is_some_and(|max| failures >= max.get() - 1)
    }

    /// Returns whether a lingering renewal has succeeded since a retry `began`.
    pub(super) fn is_retry_needless(&self, began: Moment) -> bool {
        began < self.retries_needless_at
    }

    pub(super) fn has_lingering(&self) -> bool {
        self.lingering > 0
    }

    /// Returns whether another renewal may be sent beside the lingering ones.
    pub(super) fn has_room(&self) -> bool {
        self.lingering < 2
    }
}
