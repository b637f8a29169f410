//! Keeps a client's waiters for one key to one connection.
//!
//! They poll, make attempts and leave the queue in separate tasks. The slower the server is, the
//! more often those requests would overlap, and each overlap would open another connection.

use std::collections::HashMap;
use std::mem::DropGuard;
use std::sync::{Arc, Mutex};

use lock_core::__private::locked;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::SERVER_TIMEOUT;

#[derive(Default)]
pub(super) struct Waiters {
    /// The rows with a waiter's request, and when that no longer counts.
    busy: Mutex<HashMap<String, Instant>>,
    freed: Notify,
}

impl Waiters {
    /// Waits until the row's previous request has ended, or must have been lost. The result is
    /// this request's turn, and must be kept until the server responds, even after a timeout.
    pub(super) async fn take_turn(self: &Arc<Self>, row: &str) -> impl Sized + use<> {
        loop {
            // Created first, so that it sees a turn that ends right after the check.
            let freed = self.freed.notified();
            match self.try_take_turn(row) {
                Ok(turn) => return turn,
                Err(expires) => drop(timeout_at(expires, freed).await),
            }
        }
    }

    fn try_take_turn(self: &Arc<Self>, row: &str) -> Result<impl Sized + use<>, Instant> {
        let now = Instant::now();
        let mut busy = locked(&self.busy);
        if let Some(&expires) = busy.get(row).filter(|expires| now < **expires) {
            return Err(expires);
        }
        let expires = now + SERVER_TIMEOUT;
        busy.insert(row.to_owned(), expires);

        let row = row.to_owned();
        Ok(DropGuard::new(Arc::clone(self), move |waiters| {
            let mut busy = locked(&waiters.busy);
            if busy.get(&row) == Some(&expires) {
                busy.remove(&row);
            }
            drop(busy);
            waiters.freed.notify_waiters();
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    /// Covers W2.
    #[tokio::test(start_paused = true)]
    async fn turn_passes_on_when_a_request_ends_or_is_lost() {
        let waiters = Arc::<Waiters>::default();
        let start = Instant::now();
        let first = waiters.take_turn("k").await;
        assert!(waiters.take_turn("k").now_or_never().is_none());
        assert!(waiters.take_turn("other").now_or_never().is_some());

        let (lost, ()) = tokio::join!(waiters.take_turn("k"), async { drop(first) });
        assert_eq!(start.elapsed(), Duration::ZERO);
        let _third = waiters.take_turn("k").await;
        assert_eq!(start.elapsed(), SERVER_TIMEOUT);
        drop(lost);
        assert!(waiters.take_turn("k").now_or_never().is_none());
    }
}
