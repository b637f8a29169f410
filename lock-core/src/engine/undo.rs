//! Undoes acquisitions whose outcome is unknown, in the background.

use std::future::Future;
use std::time::Duration;

use super::Bound;
use super::own::GivingBack;
use crate::backend::{Release, Verb};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Operation, Result};
use crate::gate::Urgency;
use crate::observe::EventKind;
use crate::retry::{Backoff, RetryStrategy};

/// The largest number of copies of one acquisition that may take effect while it is undone.
const MOST_COPIES: usize = 10;

/// Background work ends after this time, even if the lease lasts longer.
const LONGEST_EFFORT: Duration = Duration::from_secs(60);

/// How often a background request may be denied, over about eight seconds. A user whose permissions
/// are being changed is denied for a moment. A user who stays denied must not retry for ever.
const MOST_DENIALS: usize = 10;

impl Bound {
    /// Undoes an acquisition whose outcome is unknown, in the background (law U1).
    ///
    /// `queued` is true if the owner may have a place in the queue of the store. `event` is false
    /// if there is nothing to report, because the owner only leaves that queue.
    ///
    /// The release of a backend compares the owner, so this is harmless if the request never
    /// arrived. The tombstone of the release makes it harmless if the request arrives later.
    pub(crate) fn undo(&self, queued: bool, event: bool) {
        let bound = self.clone();
        self.give_back_in_background(|giving_back| async move {
            // The ttl ends a lease, but not a place in the queue, which may block others.
            let lasts = if queued { Duration::MAX } else { bound.claim.ttl().as_duration() };
            let give_up = bound.engine.clock.now().after(lasts);
            let release = || async {
                let answer = bound.release_until_not_held().await;
                answer.map_err(|error| bound.explain(error, Operation::Release))
            };
            match bound.retry_until(give_up, giving_back, release).await {
                Ok(()) => {
                    bound.engine.lines.record_release(bound.key(), true);
                    if event {
                        bound.report(EventKind::Undone);
                    }
                }
                Err(cause) if event => bound.report(EventKind::ReleaseFailed { cause }),
                Err(error) => tracing::debug!(%error, "a waiter did not leave the queue"),
            }
        });
    }

    /// Releases until the backend answers "not held".
    ///
    /// Only that answer leaves a tombstone, which stops a late copy of the acquisition.
    pub(crate) async fn release_until_not_held(&self) -> Result<()> {
        for _ in 0..MOST_COPIES {
            let _pass = self.engine.enter(Urgency::Release).await?;
            let limit = self.engine.request_timeout;
            let answer = self.request(Verb::Release, limit, |_| self.lock.release()).await?;
            if answer == Release::NotHeld {
                return Ok(());
            }
        }
        let message = "the key is held again after every release";
        Err(Error::new(ErrorKind::Unavailable, message))
    }

    /// Repeats a background request until it is answered, fails for good, or `give_up` is reached.
    /// Drops `giving_back` after the first one.
    pub(crate) async fn retry_until<T, F: Future<Output = Result<T>>>(
        &self,
        give_up: Moment,
        giving_back: GivingBack,
        mut request: impl FnMut() -> F,
    ) -> Result<T> {
        let clock = &self.engine.clock;
        let give_up = give_up.min(clock.now().after(LONGEST_EFFORT));
        let pause = Backoff::exponential(Duration::from_millis(20), Duration::from_secs(2));
        let mut last =
            Error::new(ErrorKind::Unavailable, "there was no time left to release the key");
        let (mut denials, mut giving_back) = (0, Some(giving_back));
        for delay in pause.delays() {
            let answer = request().await;
            drop(giving_back.take());
            match answer {
                Err(error) if error.is_unavailable() => last = error,
                Err(error) if error.is_denied() && denials < MOST_DENIALS => {
                    denials += 1;
                    last = error;
                }
                answer => return answer,
            }
            let again = clock.now().after(delay);
            if again > give_up {
                break;
            }
            clock.sleep_until(again).await;
        }
        Err(last)
    }
}
