//! An acquisition's subscription to signals from the store.

use std::time::Duration;

use tokio::sync::oneshot;

use crate::__transport::lasting;
use crate::backend::{Hints, Signal, Subscription, Verb};
use crate::clock::Moment;
use crate::engine::Bound;
use crate::error::{Error, ErrorKind, Result};
use crate::fairness::Fairness;
use crate::limiter::Slot;

/// A subscription that closes after being open for at least this long is reopened immediately.
const MIN_STABLE_TIME: Duration = Duration::from_secs(1);

/// How long to fall back to polling after the store denies permission to subscribe or queue.
const DENIAL_BACKOFF: Duration = Duration::from_secs(60);

/// Subscribing may have to open a connection, so it gets this long on top of the request timeout.
const TIME_TO_CONNECT: Duration = Duration::from_secs(5);

/// Manages the subscription of one acquisition.
#[derive(Default)]
pub(super) struct Listener {
    subscription: Option<Subscription>,
    /// The result of a subscribe request that has outlasted its pause, and continues in a task.
    opening: Option<oneshot::Receiver<Result<Subscription>>>,
    since: Moment,
    /// The store denied permission to subscribe or queue, so the acquisition polls until this time.
    denied_until: Moment,
    /// A grant signal has been received. Later ones are treated as hints, because the attempt after
    /// the first did not get the key.
    was_granted: bool,
    /// The last subscription closed soon after opening, so it is not reopened during this pause.
    ended_early: bool,
}

/// An event on the subscription.
#[derive(Debug)]
pub(super) enum ListenerEvent {
    /// The subscription is now open. The next attempt will catch any earlier release.
    Opened,
    Hint,
    /// The store's queue granted the key.
    Grant,
    /// The subscription closed.
    Ended,
}

impl Listener {
    pub(super) fn is_open(&self) -> bool {
        self.subscription.is_some()
    }

    /// Starts a new pause, in which a subscription that closed early may be reopened.
    pub(super) fn begin_pause(&mut self) {
        self.ended_early = false;
    }

    /// Stops waiting in the store for a minute, because this user lacks permission.
    pub(super) fn record_denial(&mut self, now: Moment) {
        self.subscription = None;
        self.denied_until = now.after(DENIAL_BACKOFF);
    }

    /// Waits for the next signal, first subscribing if `open` is true and there is no subscription.
    ///
    /// This method is cancel safe: no signal is lost, and the next call resumes an unfinished
    /// subscribe.
    pub(super) async fn next(
        &mut self,
        bound: &Bound,
        fairness: Fairness,
        open: bool,
    ) -> ListenerEvent {
        let engine = &bound.engine;
        if let Some(subscription) = &mut self.subscription {
            return match subscription.next().await {
                Some(Signal::Granted) if !std::mem::replace(&mut self.was_granted, true) => {
                    ListenerEvent::Grant
                }
                Some(_) => ListenerEvent::Hint,
                None => {
                    self.subscription = None;
                    self.ended_early = engine.clock.now().since(self.since) < MIN_STABLE_TIME;
                    ListenerEvent::Ended
                }
            };
        }

        let open = open && !self.ended_early && engine.clock.now() >= self.denied_until;
        if open && hints(bound, fairness).is_some() {
            match self.subscribe(bound, fairness).await {
                Ok(subscription) => {
                    self.subscription = Some(subscription);
                    self.since = engine.clock.now();
                    return ListenerEvent::Opened;
                }
                Err(error) => {
                    tracing::debug!(%error, "no subscription, polling instead");
                    if error.is_denied() {
                        self.record_denial(engine.clock.now());
                    }
                }
            }
        }

        // Without a subscription, the caller's timer ends the pause.
        std::future::pending().await
    }

    /// Opens a subscription, or waits for the one that is being opened.
    ///
    /// Subscribing can take longer than every retry delay, especially if it opens a connection. If
    /// each attempt cancelled it, the waiter would never join the store's queue.
    async fn subscribe(&mut self, bound: &Bound, fairness: Fairness) -> Result<Subscription> {
        let result = if let Some(opening) = &mut self.opening {
            let cancelled = |_| Error::new(ErrorKind::Unavailable, "subscribing was cancelled");
            opening.await.map_err(cancelled).and_then(|result| result)
        } else {
            let (mut sender, receiver) = oneshot::channel();
            self.opening = Some(receiver);
            let finish = |rest| async move {
                tokio::select! {
                    biased;
                    () = sender.closed() => {}
                    result = rest => drop(sender.send(result)),
                }
            };
            lasting(Box::pin(request_subscription(bound.clone(), fairness)), finish).await
        };

        self.opening = None;
        result
    }
}

/// Returns the store's way to notify a waiter of this fairness, if it has one.
fn hints(bound: &Bound, fairness: Fairness) -> Option<&dyn Hints> {
    match fairness {
        Fairness::Race => bound.lock.as_hints(),
        Fairness::Turns | Fairness::Fifo => bound.lock.as_queue().map(|queue| queue as _),
    }
}

async fn request_subscription(bound: Bound, fairness: Fairness) -> Result<Subscription> {
    let unsupported = || Error::new(ErrorKind::Unsupported, "the store sends no signals");
    let hints = hints(&bound, fairness).ok_or_else(unsupported)?;
    let mut slot = Slot::unlimited(bound.engine.request_timeout.saturating_add(TIME_TO_CONNECT));
    bound.request(Verb::Subscribe, &mut slot, |_| hints.subscribe()).await
}
