//! Ending a hold so that another process can resume it.
//!
//! A renewal that took effect after that would reset the other process's lease to the old TTL.

use std::sync::Arc;

use super::hold::Hold;
use super::state::Detachment;
use crate::observe::HoldOutcome;

impl Hold {
    /// Waits for the renewals that are in flight, ends the hold, and drops those that remain.
    pub(crate) async fn detach(&self) {
        let _detaching = Detaching::begin(self);
        self.wait_for_responses().await;
        self.state().cold.get_or_insert_default().detachment = Detachment::Done;
        self.leave_to_expire(HoldOutcome::Detached);
        if self.state().validity.awaits_response() {
            self.renewal_queues.detached.notify_waiters();
            // Other tasks own the requests, and drop them as soon as they run.
            self.wait_for_responses().await;
        }
    }

    async fn wait_for_responses(&self) {
        let engine = &self.bound.engine;
        let is_done = || (!self.state().validity.awaits_response()).then_some(Ok(()));
        let _ = engine.limited(engine.request_timeout, self.wait_for(is_done)).await;
    }
}

/// Keeps renewals from starting. If `detach` is cancelled, tasks may still need them.
struct Detaching<'a>(&'a Hold);

impl<'a> Detaching<'a> {
    fn begin(hold: &'a Hold) -> Self {
        hold.state().cold.get_or_insert_default().detachment = Detachment::Waiting;
        Self(hold)
    }
}

impl Drop for Detaching<'_> {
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
