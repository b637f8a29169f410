//! Keeping the renewals and the release of one lock from overlapping.

use std::mem::DropGuard;
use std::time::Duration;

use super::hold::Hold;
use crate::error::Result;

/// The exclusive right to send a request that changes the lease, held until dropped. A renewal that
/// times out gives it up, even if its response is still awaited.
///
/// A tokio mutex would do the same, but add about 40 bytes to every held lock.
pub(super) struct LeaseChange<'a>(&'a Hold);

impl<'a> LeaseChange<'a> {
    /// Waits for any in-flight lease change to finish, and reserves the next one.
    ///
    /// Gives up after `timeout`, because the other request's task may not be getting polled.
    pub(super) async fn begin(hold: &'a Hold, timeout: Duration) -> Result<Self> {
        let change = async { Ok(hold.wait_for(|| Self::try_begin(hold)).await) };
        hold.bound.engine.limited(timeout, change).await
    }

    /// Reserves the next lease change, unless one is in flight.
    #[inline]
    pub(super) fn try_begin(hold: &'a Hold) -> Option<Self> {
        let mut state = hold.state();
        if state.busy || state.starting > 0 && state.over.is_some() {
            return None;
        }
        state.busy = true;
        Some(Self(hold))
    }
}

impl Drop for LeaseChange<'_> {
    fn drop(&mut self) {
        self.0.state().busy = false;
        self.0.changed.notify_waiters();
    }
}

/// Makes a release wait until the result is dropped, which a renewal does after the first poll of
/// its request (guarantee G4). Returns `None` if no renewal may start any more.
///
/// A renewal gives up its [`LeaseChange`] and cancels its request as soon as the hold ends. If the
/// request runs on another thread, that may be too late to stop it.
pub(super) fn start_renewal(hold: &Hold) -> Option<impl Sized> {
    let mut state = hold.state();
    if !state.may_renew() {
        return None;
    }
    state.starting += 1;

    Some(DropGuard::new((), |()| {
        let mut state = hold.state();
        state.starting -= 1;
        if state.over.is_some() {
            drop(state);
            hold.changed.notify_waiters();
        }
    }))
}
