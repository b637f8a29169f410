//! Background rollback (*undo*) of acquisitions whose outcome is unknown.

use std::time::Duration;

use super::Bound;
use super::own::PendingRelease;
use super::wait_queue::WakeHead;
use crate::backend::{Release, Verb};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Operation, Result};
use crate::limiter::{Demand, Priority};
use crate::observe::EventKind;
use crate::retry::{Backoff, RetryStrategy};

/// The most copies of one acquire request that may take effect while it is being undone.
const MAX_COPIES: usize = 10;

/// Background retries stop after this long, even if the lease lasts longer.
const MAX_RETRY_TIME: Duration = Duration::from_secs(60);

/// How many times a denied background request is retried, over about eight seconds. Denials can be
/// transient while permissions are being changed, but a permanent one must not be retried forever.
const MAX_DENIALS: usize = 10;

/// Describes an undo.
#[derive(Clone, Copy)]
pub(crate) struct Undo {
    /// The owner may be in the store's queue.
    pub(crate) may_be_queued: bool,
    /// Observers are told. They are not if the owner is only leaving that queue.
    pub(crate) is_reported: bool,
}

impl Bound {
    /// Undoes an acquisition whose outcome is unknown, in the background (guarantee U1).
    ///
    /// Backends check the owner on release, so this is harmless if the acquire request never
    /// arrived. If it arrives later, the tombstone left by the release blocks it.
    pub(crate) fn undo(&self, undo: Undo) {
        let Undo { may_be_queued, is_reported } = undo;
        let bound = self.clone();
        let undoing = PendingRelease::undo(&self.engine, self.key());

        self.spawn_release(|pending_release| async move {
            let _undoing = undoing;
            // A lease expires with its TTL, but a queue entry does not and may block others.
            let lasts = if may_be_queued { Duration::MAX } else { bound.claim.ttl().as_duration() };
            let give_up = bound.engine.clock.now().after(lasts);

            let bound = &bound;
            let release = |is_retry| async move {
                let response = bound.release_until_not_held(is_retry).await;
                response.map_err(|error| bound.explain(error, Operation::Release))
            };
            match bound.retry_until(give_up, pending_release, release).await {
                Ok(()) => {
                    bound
                        .engine
                        .wait_queues
                        .record_release(bound.key(), WakeHead::UnlessQueuedInStore);
                    if is_reported {
                        bound.report(EventKind::Undone);
                    }
                }
                Err(cause) if is_reported => bound.report(EventKind::ReleaseFailed { cause }),
                Err(error) => tracing::debug!(%error, "a waiter did not leave the queue"),
            }
        });
    }

    /// Releases repeatedly until the backend responds with "not held".
    ///
    /// Only that response leaves a tombstone, which blocks late copies of the acquire request.
    pub(crate) async fn release_until_not_held(&self, is_retry: bool) -> Result<()> {
        for _ in 0..MAX_COPIES {
            let demand = Demand { is_retry, ..self.demand(Priority::Release) };
            let mut slot = self.engine.enter(demand).await?;
            let response = self.request(Verb::Release, &mut slot, |_| self.lock.release()).await?;
            if response == Release::NotHeld {
                return Ok(());
            }
        }
        let message = "the key was reacquired after every release";
        Err(Error::new(ErrorKind::Unavailable, message))
    }

    /// Retries a background request until it succeeds, fails permanently, or `give_up` is reached.
    /// `request` is told whether it is a retry. `pending_release` is dropped after the first try.
    pub(crate) async fn retry_until<T, F: Future<Output = Result<T>>>(
        &self,
        give_up: Moment,
        pending_release: PendingRelease,
        mut request: impl FnMut(bool) -> F,
    ) -> Result<T> {
        let clock = &self.engine.clock;
        let give_up = give_up.min(clock.now().after(MAX_RETRY_TIME));
        let pause = Backoff::exponential(Duration::from_millis(20), Duration::from_secs(2));

        let mut last_error =
            Error::new(ErrorKind::Unavailable, "ran out of time to release the key");
        let mut denials = 0;
        let mut pending_release = Some(pending_release);
        for delay in self.engine.jitter.scope(|| pause.delays()) {
            let sent = clock.now();
            let is_retry = pending_release.is_none();
            let response = request(is_retry).await;
            drop(pending_release.take());

            match response {
                Err(error) if error.is_unavailable() => last_error = error,
                Err(error) if error.is_denied() && denials < MAX_DENIALS => {
                    denials += 1;
                    last_error = error;
                }
                response => return response,
            }

            // A process that was paused during its last try has not tried for long enough.
            if sent.after(delay) > give_up {
                break;
            }
            clock.sleep(delay).await;
        }
        Err(last_error)
    }
}
