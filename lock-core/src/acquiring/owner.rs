//! Undoing what an acquisition's owner token may have left in the store, and replacing that token.

use super::acquisition::Acquisition;
use super::listening::Listener;
use crate::engine::Undo;
use crate::engine::wait_queue::{Picked, Waiter};
use crate::error::Result;

/// What this owner may have left in the store. Unless the key was granted, any of these flags
/// requires an undo when the acquisition ends.
#[derive(Default)]
pub(super) struct UndoState {
    /// A request is in flight.
    pub(super) in_flight: bool,
    /// A request finished with an unknown outcome, so a copy of it may take effect late.
    pub(super) stray: bool,
    /// That request was a batch, of which the lock object knows nothing.
    pub(super) stray_batch: bool,
    /// The owner may be in the store's queue, which can grant it the key at any time.
    pub(super) in_store: bool,
    /// A hold was created and is now responsible for any cleanup.
    pub(super) granted: bool,
}

impl Acquisition {
    /// Undoes the current owner and continues under a fresh owner token.
    ///
    /// This is needed in four cases:
    ///
    /// * The backend has undone one of this owner's attempts and will no longer grant it the key. A
    ///   quorum does this when responses from its nodes are lost.
    /// * This owner's stray requests may be the reason the backend is failing.
    /// * This owner may hold the key, but is about to wait behind a waiter that needs it.
    /// * This owner gives up its place in the store's queue, but goes on waiting.
    pub(super) fn rotate_owner(&mut self) -> Result<()> {
        let fresh = self.bound.claim.clone().with_new_owner((self.bound.engine.mint)()?);
        self.observed.was_held = self.was_held();
        self.undo();

        self.bound.rebind(fresh);
        self.owner_since = self.now();
        self.listener = Listener::default();
        Ok(())
    }

    /// Continues with a new lock object for an owner that a hand-over or a batch has named.
    ///
    /// A backend may skip the release of an object whose attempts have only read. That object knows
    /// nothing of the other request, which may not even have reached the backend yet.
    pub(super) fn forget_attempts(&mut self) {
        if self.attempts > 0 {
            self.bound.rebind(self.bound.claim.clone());
        }
    }

    /// Undoes, in the background, whatever this owner may have left in the store.
    pub(super) fn undo(&mut self) {
        let picked = self.waiter.take().map_or(Picked::Never, Waiter::leave);
        let UndoState { in_flight, stray, stray_batch, in_store, granted } =
            std::mem::take(&mut self.undo_state);
        let uncertain = in_flight || stray || picked == Picked::Pending;
        if !granted && (uncertain || in_store) {
            if picked != Picked::Never || stray_batch {
                self.forget_attempts();
            }
            self.bound.undo(Undo { may_be_queued: in_store, is_reported: uncertain });
        }
    }
}
