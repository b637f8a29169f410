//! Waiting for the renewals that are in flight when a lock is detached or passed on.
//!
//! A renewal that took effect after the lock was resumed would reset its lease to the old TTL.

use std::sync::Arc;
use std::time::Duration;

use super::state::Detachment;
use crate::holding::hold::Hold;

/// Keeps renewals from starting. If the caller is cancelled, tasks may still need them, so dropping
/// this allows them again.
pub(crate) struct LastRenewal<'a>(&'a Hold);

impl<'a> LastRenewal<'a> {
    /// Stops new renewals, and waits for those in flight, for up to a request timeout or for as
    /// long as other locks depend on them. Nothing else can extend the lease now, so the wait ends
    /// shortly before the lock would be lost.
    pub(crate) async fn wait(hold: &'a Hold) -> Self {
        hold.state().renewal_mut().detachment = Detachment::Waiting;
        let last_renewal = Self(hold);
        let timeout = hold.now().after(hold.bound.engine.request_timeout);
        let reserve = hold.stop_at().since(hold.now()) / 8;

        // Both limits can move: a batch may time out, and an earlier renewal may extend the lease.
        loop {
            let needed_until = timeout.max(hold.state().renewal().batch_needed_until);
            let left = needed_until.min(hold.stop_at().before(reserve)).since(hold.now());
            if left.is_zero() || wait_for_responses(hold, left).await {
                return last_renewal;
            }
        }
    }

    /// Drops the renewals that are still unanswered.
    pub(crate) async fn abandon(self) {
        let hold = self.0;
        hold.state().renewal_mut().detachment = Detachment::Done;
        if hold.state().validity.awaits_response() {
            hold.renewal_queues.detached.notify_waiters();
            // Other tasks own the requests, and drop them as soon as they run.
            wait_for_responses(hold, hold.bound.engine.request_timeout).await;
        }
    }
}

impl Drop for LastRenewal<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        if state.renewal().detachment == Detachment::Waiting {
            state.renewal_mut().detachment = Detachment::None;
        }
    }
}

/// Returns whether all responses have arrived within the limit.
async fn wait_for_responses(hold: &Hold, limit: Duration) -> bool {
    let is_done = || (!hold.state().validity.awaits_response()).then_some(Ok(()));
    hold.bound.engine.limited(limit, hold.wait_for(is_done)).await.is_ok()
}

/// Waits until one of these locks has been detached. Their request must then be dropped.
pub(super) async fn wait_for_detachment(holds: &[Arc<Hold>]) {
    let Some(any) = holds.first() else { return };
    loop {
        let detached = any.renewal_queues.detached.notified();
        if holds.iter().any(|hold| hold.state().renewal().detachment == Detachment::Done) {
            return;
        }
        detached.await;
    }
}
