//! What has been sent to free a hold's key, and what its responses prove (guarantee G4).

use super::hold::Hold;
use crate::backend::Release;
use crate::error::{Effect, Result};

/// The progress of a release. It outlives a try that fails or is cancelled, so that the next one
/// can continue from there.
#[derive(Debug, Default)]
pub(super) struct Settlement {
    /// The next request is the first, and may be part of a batch.
    may_batch: bool,
    /// Whether the local deadline had passed when the first release request was sent.
    began_late: Option<bool>,
    /// A request may have taken effect without a response.
    has_unconfirmed: bool,
    /// The first response, which later ones never replace.
    outcome: Option<ReleaseOutcome>,
    is_settled: bool,
}

impl Settlement {
    pub(super) fn new(may_batch: bool) -> Self {
        Self { may_batch, ..Self::default() }
    }

    /// Returns whether this try may join a batch. No later one may.
    pub(super) fn take_may_batch(&mut self) -> bool {
        std::mem::take(&mut self.may_batch)
    }

    /// Records whether that batch may have freed the key without confirming it.
    pub(super) fn record_batch(&mut self, stray: bool) {
        self.has_unconfirmed = stray;
    }

    /// Whether the lease had run out before the first request was sent.
    pub(super) fn began_late(&self) -> bool {
        self.began_late == Some(true)
    }

    pub(super) fn outcome(&self) -> Option<ReleaseOutcome> {
        self.outcome
    }

    /// Records a response, and returns the first one.
    #[inline]
    pub(super) fn record_outcome(&mut self, outcome: ReleaseOutcome) -> ReleaseOutcome {
        *self.outcome.get_or_insert(outcome)
    }

    /// Records that nothing is left to send, not even to block a late copy of a request.
    pub(super) fn mark_settled(&mut self) {
        self.is_settled = true;
    }

    pub(super) fn is_settled(&self) -> bool {
        self.is_settled
    }
}

/// What was known about a lock when a request to release it was sent.
#[derive(Clone, Copy)]
pub(super) struct ReleaseRequest {
    /// The deadline had passed when the first such request was sent.
    began_late: bool,
    /// An earlier one may have taken effect without a response.
    follows_unconfirmed: bool,
}

impl ReleaseRequest {
    /// Records that a request is being sent. If the caller stops waiting, it stays unconfirmed.
    #[inline]
    pub(super) fn begin(hold: &Hold) -> Self {
        let now = hold.now();
        let mut state = hold.state();
        let is_late = now >= state.deadline();

        let settlement = &mut state.settlement;
        settlement.may_batch = false;
        Self {
            began_late: *settlement.began_late.get_or_insert(is_late),
            follows_unconfirmed: std::mem::replace(&mut settlement.has_unconfirmed, true),
        }
    }

    /// Records the request's result.
    pub(super) fn end<T>(self, hold: &Hold, result: &Result<T>) {
        let is_in_doubt = result.as_ref().is_err_and(|error| error.effect() != Effect::NotApplied);
        if !is_in_doubt {
            hold.state().settlement.has_unconfirmed = self.follows_unconfirmed;
        }
    }

    /// Returns what a response of "not held" to this request would mean.
    ///
    /// It is excused if an earlier request or copy may have freed the key, unless the lease had run
    /// out before the first of them was sent.
    pub(super) fn if_not_held(self, may_be_resent: bool) -> NotHeld {
        let may_have_freed_key = self.follows_unconfirmed || may_be_resent;
        if may_have_freed_key && !self.began_late {
            NotHeld::IsExcused
        } else {
            NotHeld::ProvesLoss
        }
    }
}

/// What it means if the store says that this owner does not hold the key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NotHeld {
    ProvesLoss,
    /// This owner may have freed the key itself.
    IsExcused,
}

/// The first response to a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReleaseOutcome {
    pub(super) response: Release,
    /// The lock had been lost before the release.
    pub(super) proves_loss: bool,
}

impl ReleaseOutcome {
    pub(super) fn new(response: Release, if_not_held: NotHeld) -> Self {
        let proves_loss = response == Release::NotHeld && if_not_held == NotHeld::ProvesLoss;
        Self { response, proves_loss }
    }
}
