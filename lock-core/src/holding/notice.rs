//! Telling the application that a lock is lost, and remembering that it knows.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::hold::Hold;
use crate::__private::{log, spawn_on};
use crate::clock::Moment;
use crate::observe::HoldOutcome;

/// The log line about a loss, until the subscriber has received it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingLine {
    pub(super) since: Moment,
    /// It waits for the log's thread. Until then, the thread that ended the hold is writing it.
    pub(super) is_queued: bool,
}

impl Hold {
    /// Returns a token that is cancelled when the lock is lost.
    ///
    /// The first call spawns a task that runs until the hold ends.
    pub(crate) fn watch_for_loss(self: &Arc<Self>) -> CancellationToken {
        let (token, is_new) = {
            let mut state = self.state();
            let slot = &mut state.cold.get_or_insert_default().cancellation;
            let is_new = slot.is_none();
            (slot.get_or_insert_default().clone(), is_new)
        };

        if is_new {
            let hold = Arc::clone(self);
            // Prefer the caller's runtime, since the acquisition's may have shut down.
            let runtime = Handle::try_current().unwrap_or_else(|_| self.bound.runtime.clone());
            spawn_on(&runtime, async move { drop(hold.wait_for_end().await) });
        }

        if let Some(HoldOutcome::Lost(_)) = self.over() {
            self.cancel_for_loss(&token);
        }
        token
    }

    /// Cancels the application's token. One that it has cancelled itself tells it nothing.
    pub(super) fn cancel_for_loss(&self, token: &CancellationToken) {
        if !token.is_cancelled() {
            self.record_told();
            token.cancel();
        }
    }

    /// Records that the application is being told that the lock is no longer held.
    #[cold]
    pub(crate) fn record_told(&self) {
        let mut state = self.state();
        // A hold that has not ended has run out of time.
        if matches!(state.over, None | Some(HoldOutcome::Lost(_))) {
            state.cold.get_or_insert_default().was_loss_told = true;
        }
    }

    /// Records that this thread has logged the loss.
    pub(super) fn record_logged(&self) {
        if let Some(cold) = &mut self.state().cold {
            let queued = cold.pending_line.filter(|_| log::is_relayed());
            cold.pending_line = queued.map(|line| PendingLine { is_queued: true, ..line });
        }
        self.changed.notify_waiters();
    }

    /// Waits until any loss is in the log, because the caller may exit as soon as it learns of it.
    /// The work must have stopped already, since nothing may delay that.
    ///
    /// The subscriber may be stuck, so this gives up soon after the loss.
    pub(crate) async fn wait_for_log(&self) {
        let line = || self.state().cold.as_ref().and_then(|cold| cold.pending_line);
        let Some(PendingLine { since, .. }) = line() else { return };

        let written = async {
            self.wait_for(|| line().is_none_or(|line| line.is_queued).then_some(())).await;
            if line().is_some() {
                log::flush().await;
                self.state().cold.get_or_insert_default().pending_line = None;
            }
        };
        let give_up = since.after(log::FLUSH_TIMEOUT);
        if self.now() < give_up {
            tokio::select! {
                biased;
                () = Box::pin(written) => {}
                () = self.bound.engine.clock.sleep_until(give_up) => {}
            }
        }
    }

    /// Returns whether the application has been told of a loss, and may have stopped its work.
    pub(crate) fn was_loss_told(&self) -> bool {
        self.state().cold.as_ref().is_some_and(|cold| cold.was_loss_told)
    }
}
