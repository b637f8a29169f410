//! One renewal of one lock, from its request to its response.

use std::future::poll_fn;
use std::sync::{Arc, MutexGuard};

use super::interval::{After, next_due};
use crate::backend::{Grant, Renewal};
use crate::error::{Effect, Error, Partial, Result};
use crate::holding::hold::Hold;
use crate::holding::lease_change::start_renewal;
use crate::holding::state::{ColdState, HoldState};
use crate::holding::validity::{Sent, Validity};
use crate::loss::Loss;
use crate::observe::{EventKind, HoldOutcome};
use crate::value::Ttl;

/// A renewal in its lock's [account](Validity). Dropping it leaves its outcome unknown.
///
/// It lives inside the request's future, so a response counts in the same way whether it arrives in
/// time or [late](super::lingering), and alone or in a batch.
pub(super) struct RenewalInFlight<'a> {
    hold: &'a Hold,
    /// `None` once the response has been recorded.
    sent: Option<Sent>,
}

impl<'a> RenewalInFlight<'a> {
    /// Records that a renewal is being sent. A shorter TTL moves the deadline earlier.
    pub(super) fn begin(hold: &'a Hold, ttl: Ttl) -> Self {
        let now = hold.now();
        let margins = hold.bound.engine.margins;
        let mut state = hold.state();
        let current = state.validity.ttl();
        if ttl != current {
            let renewal = state.renewal_mut();
            renewal.longest_ttl = renewal.longest_ttl.max(ttl.max(current).as_duration());
        }

        let sent = change_validity(hold, state, |validity| validity.send(now, ttl, margins));
        Self { hold, sent: Some(sent) }
    }

    /// Sends a renewal by itself, and records the response.
    pub(super) async fn alone(hold: Arc<Hold>, ttl: Ttl) -> Result<Renewal> {
        let mut start = Some(start_renewal(&hold).ok_or_else(|| hold.lost_error())?);
        let renewal = RenewalInFlight::begin(&hold, ttl);
        let mut request = (*hold.bound.lock).renew(ttl);
        let response = poll_fn(move |context| {
            let _start = start.take();
            request.as_mut().poll(context)
        })
        .await;

        match &response {
            Ok(Renewal::Renewed(grant)) if grant.fencing == hold.fencing => {
                renewal.confirm(ttl);
            }
            Ok(Renewal::Renewed(_) | Renewal::Lost) => hold.end(HoldOutcome::Lost(Loss::NotYours)),
            Err(error) => match vouched_despite(error) {
                Some(vouched) if renewal.would_extend(vouched) => {
                    renewal.confirm(vouched);
                    return Ok(Renewal::Renewed(Grant::new(hold.fencing)));
                }
                _ => renewal.fail(error),
            },
        }
        response
    }

    fn would_extend(&self, ttl: Ttl) -> bool {
        let validity = self.hold.bound.engine.margins.validity(ttl);
        self.sent.is_some_and(|sent| sent.at.after(validity) > self.hold.deadline())
    }

    /// Records and reports that the renewal took effect, and is good for the `vouched` TTL.
    pub(super) fn confirm(mut self, vouched: Ttl) {
        let hold = self.hold;
        let Some((sent, mut state)) = self.take() else { return };
        let now = hold.now();

        let is_latest = !state.validity.is_renewed_after(sent.at);
        let ttl = sent.ttl.min(state.validity.ttl());
        if let Some(ColdState { renewal, .. }) = state.cold.as_deref_mut()
            && is_latest
        {
            renewal.failing = None;
            // After half of the lease, a retry is further along than a new renewal would be.
            if renewal.has_lingering() && now.since(sent.at) < ttl.as_duration() / 2 {
                renewal.retries_needless_at = now;
            }
        }

        let engine = &hold.bound.engine;
        change_validity(hold, state, |validity| validity.confirm(sent, vouched, engine.margins));
        if is_latest {
            engine.latency.record_renewal(now.since(sent.at));
            hold.bound.report(EventKind::Renewed { ttl: sent.ttl.as_duration() });
        }
    }

    /// Ends the doubt if the error says that the renewal had no effect.
    pub(super) fn fail(mut self, error: &Error) {
        let hold = self.hold;
        if error.effect() == Effect::NotApplied
            && let Some((sent, state)) = self.take()
        {
            let margins = hold.bound.engine.margins;
            change_validity(hold, state, |validity| validity.refute(sent, margins));
        }
    }

    /// Returns `None` if the response has arrived after the stop time, because a loss is final.
    fn take(&mut self) -> Option<(Sent, MutexGuard<'a, HoldState>)> {
        self.hold.stop_if_due();
        let state = self.hold.state();
        Some((self.sent.take_if(|_| state.over.is_none())?, state))
    }
}

/// Records that a copy of a renewal may still take effect, although nobody awaits its response.
pub(crate) fn record_stray_renewal(hold: &Hold, ttl: Ttl) {
    drop(RenewalInFlight::begin(hold, ttl));
}

/// Returns the shorter TTL that a renewal guarantees, if its error reports a partial success.
fn vouched_despite(error: &Error) -> Option<Ttl> {
    match error.partial()? {
        Partial::Renewal(ttl) => Ttl::new(ttl).ok(),
        Partial::Batch | Partial::Readers => None,
    }
}

impl Drop for RenewalInFlight<'_> {
    fn drop(&mut self) {
        if let Some(sent) = self.sent {
            let now = self.hold.now();
            change_validity(self.hold, self.hold.state(), |validity| validity.abandon(sent, now));
        }
    }
}

/// Updates the validity and wakes the tasks whose timers depend on it.
fn change_validity<T>(
    hold: &Hold,
    mut state: MutexGuard<'_, HoldState>,
    change: impl FnOnce(&mut Validity) -> T,
) -> T {
    let before = state.validity.deadline();
    let changed = change(&mut state.validity);
    if state.auto_renewing && state.validity.deadline() != before {
        let due = next_due(hold, &state, After::Renewal);
        hold.renewal_queues.reschedule(&hold.bound, due);
    }

    drop(state);
    hold.changed.notify_waiters();
    changed
}
