//! What the caller has set for holding a lock, and what changes while it is held, without clock and
//! I/O.

use std::num::NonZeroU32;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::validity::Validity;
use crate::backend::Release;
use crate::clock::Moment;
use crate::engine::line::PassedOn;
use crate::loss::{AtRisk, Loss};
use crate::observe::HoldOutcome;

/// What the caller has set for the time during which a lock is held.
#[derive(Clone, Debug, Default)]
pub(crate) struct HoldSettings {
    pub(crate) max_hold: Option<Duration>,
    /// Few acquisitions set any. They are boxed because an acquisition is moved around with them.
    pub(crate) renewals: Option<Box<Renewals>>,
}

/// How the lease of a held lock is renewed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Renewals {
    /// The interval; `None` means a third of the ttl.
    pub(crate) every: Option<Duration>,
    /// The time limit of one renewal, beside that of every request.
    pub(crate) timeout: Option<Duration>,
    /// The lock counts as lost after this many failed renewals in a row.
    pub(crate) max_failures: Option<NonZeroU32>,
}

/// What changes while a lock is held.
#[derive(Debug)]
pub(super) struct State {
    pub(super) validity: Validity,
    /// An earlier attempt had no known outcome, so a late copy of it may still take the key.
    pub(super) stray: bool,
    /// How the key was handed on before this hold; see [`PassedOn`]. The fields are apart, which
    /// leaves no gap between them.
    pub(super) past_others: u8,
    pub(super) unbroken_since: Moment,
    /// A request that changes the lease is in flight. Two of them never overlap.
    pub(super) busy: bool,
    /// The lease is renewed in the background.
    pub(super) auto_renewing: bool,
    /// The lock was resumed, so the claim does not contain the note that is in the store.
    pub(super) resumed: bool,
    /// State that only few locks have. It is boxed to keep a hold small, because ten thousand may
    /// be held.
    pub(super) rare: Option<Box<Rare>>,
    /// Set once, and never changed after that: the first end stays.
    pub(super) over: Option<HoldOutcome>,
    /// It counts among the held locks of its client, until its end is reported.
    pub(super) counted: bool,
    /// Its loss was reported.
    pub(super) reported_lost: bool,
    pub(super) releasing: Releasing,
}

/// State that only few locks have.
#[derive(Debug, Default)]
pub(super) struct Rare {
    pub(super) renewals: Renewals,
    /// Holding the lock beyond this moment is a loss. Renewals do not move it.
    pub(super) hold_until: Option<Moment>,
    /// The number of renewals that have failed. It only grows.
    pub(super) failures: u64,
    /// The last failure, until a renewal succeeds.
    pub(super) at_risk: Option<AtRisk>,
    /// The next renewal joins no batch, because batches fail where single renewals succeed.
    pub(super) renews_alone: bool,
    /// Cancelled when the lock is lost. Made at the first request for it.
    pub(super) cancellation: Option<CancellationToken>,
}

impl Rare {
    /// Whether the next renewal joins no batch. The last one before the holder gives up never does:
    /// a batch can fail because of another key.
    pub(super) fn avoids_batches(&self) -> bool {
        let failures = self.at_risk.as_ref().map_or(0, |risk| risk.failures);
        self.renews_alone
            || self.renewals.max_failures.is_some_and(|most| failures >= most.get() - 1)
    }

    /// Begins with what the caller has set, if anything.
    pub(super) fn new(settings: HoldSettings, sent: Moment) -> Option<Box<Self>> {
        let HoldSettings { max_hold, renewals } = settings;
        if max_hold.is_none() && renewals.is_none() {
            return None;
        }
        let hold_until = max_hold.map(|limit| sent.after(limit));
        let renewals = renewals.map(|renewals| *renewals).unwrap_or_default();
        Some(Box::new(Self { renewals, hold_until, ..Self::default() }))
    }
}

impl State {
    /// How the key was handed on before this hold.
    pub(super) fn passed_on(&self) -> PassedOn {
        PassedOn { past_others: self.past_others, since: self.unbroken_since }
    }

    /// The moment beyond which holding the lock is a loss.
    pub(super) fn hold_until(&self) -> Moment {
        self.rare.as_ref().and_then(|rare| rare.hold_until).unwrap_or(Moment::NEVER)
    }

    /// The moment until which the lock is certainly held, unless it is over (law G1).
    pub(super) fn deadline(&self) -> Moment {
        self.validity.deadline().min(self.hold_until())
    }

    pub(super) fn loss_by_time(&self, now: Moment) -> Loss {
        if self.hold_until() <= now {
            return Loss::MaxHold;
        }
        Loss::Expired { cause: self.at_risk().map(|risk| risk.cause.clone()) }
    }

    pub(super) fn at_risk(&self) -> Option<&AtRisk> {
        self.rare.as_ref()?.at_risk.as_ref()
    }
}

/// The state of the requests that release the lock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Releasing {
    /// Whether the local deadline had passed when the first request left. Set once, by that
    /// request.
    pub(super) late: Option<bool>,
    /// One of the requests may have taken effect without an answer.
    pub(super) unanswered: bool,
    /// The first answer. Later ones never replace it.
    pub(super) outcome: Option<ReleaseOutcome>,
    /// No late copy of a request can take the key from now on. Implies `outcome`.
    pub(super) complete: bool,
}

/// The first answer to a release, and whether the lock had been held until then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReleaseOutcome {
    /// What the backend answered.
    pub(super) answer: Release,
    /// The answer does not prove a loss.
    pub(super) in_time: bool,
}

impl ReleaseOutcome {
    pub(super) fn new(answer: Release, excused: bool) -> Self {
        Self { answer, in_time: answer != Release::NotHeld || excused }
    }
}
