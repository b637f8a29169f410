//! Waiting for the renewals that are in flight when a lock is detached or passed on.
//!
//! A renewal that took effect after the lock was resumed would reset its lease to the old TTL.

use std::sync::Arc;

use super::hold::Hold;
use super::state::Detachment;

impl Hold {
    /// Waits for the renewals that are in flight, for up to a request timeout.
    pub(super) async fn wait_for_last_renewal(&self) -> LastRenewal<'_> {
        self.state().cold.get_or_insert_default().detachment = Detachment::Waiting;
        let last_renewal = LastRenewal(self);
        self.wait_for_responses().await;
        last_renewal
    }

    async fn wait_for_responses(&self) {
        let engine = &self.bound.engine;
        let is_done = || (!self.state().validity.awaits_response()).then_some(Ok(()));
        let _ = engine.limited(engine.request_timeout, self.wait_for(is_done)).await;
    }
}

/// Keeps renewals from starting. If the caller is cancelled, tasks may still need them.
pub(super) struct LastRenewal<'a>(&'a Hold);

impl LastRenewal<'_> {
    /// Drops the renewals that are still unanswered.
    pub(super) async fn abandon(self) {
        let hold = self.0;
        hold.state().cold.get_or_insert_default().detachment = Detachment::Done;
        if hold.state().validity.awaits_response() {
            hold.renewal_queues.detached.notify_waiters();
            // Other tasks own the requests, and drop them as soon as they run.
            hold.wait_for_responses().await;
        }
    }
}

impl Drop for LastRenewal<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        if state.detachment() == Detachment::Waiting {
            state.cold.get_or_insert_default().detachment = Detachment::None;
        }
    }
}

/// Waits until one of these locks has been detached. Their request must then be dropped.
pub(super) async fn wait_for_detachment(holds: &[Arc<Hold>]) {
    let Some(any) = holds.first() else { return };
    loop {
        let detached = any.renewal_queues.detached.notified();
        if holds.iter().any(|hold| hold.state().detachment() == Detachment::Done) {
            return;
        }
        detached.await;
    }
}
