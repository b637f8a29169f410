//! Sending requests to the backend with a timeout, and reporting their outcomes.

use std::pin::pin;
use std::time::Duration;

use tracing::{Instrument as _, Level, Span};

use super::batch::request_outcome;
use super::{Bound, Engine};
use crate::backend::{Grant, Timeout, Verb, limited};
use crate::clock::Moment;
use crate::error::{Effect, Result, has_too_many_readers};
use crate::limiter::{Demand, Priority, QueuedRequest, RequestLimiter, Slot};
use crate::mutex::lock;
use crate::observe::{Event, EventKind, RequestOutcome, Response, Subject};
use crate::value::LockKey;

/// How many times a request is sent at most when its connection turns out to be closed.
///
/// One resend is enough after an idle period. When several runtimes share a client, however, the
/// new connection may belong to a runtime that is just shutting down, and so may the next.
const MAX_COPIES: u32 = 10;

/// The range of pauses before a request is resent while a login is pending.
const MIN_LOGIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_LOGIN_PAUSE: Duration = Duration::from_millis(100);

impl Bound {
    /// Sends a request for this claim, within the budget of its slot.
    ///
    /// If the connection turns out to be closed, the request is resent within the same timeout.
    /// `send` is told whether an earlier copy may still take effect.
    pub(crate) async fn request<T: Response, F: Future<Output = Result<T>>>(
        &self,
        verb: Verb,
        slot: &mut Slot<'_>,
        send: impl FnMut(bool) -> F,
    ) -> Result<T> {
        self.release_orphans();
        let pending = self.engine.pending(verb, self.key(), || Some(self.subject()));
        let span = self.engine.span(verb, self.key());

        // Instrumenting copies the whole future, so skip it if the span is disabled.
        let response = if span.is_none() {
            self.engine.send(slot, send).await
        } else {
            Box::pin(self.engine.send(slot, send).instrument(span)).await
        };

        Pending::end(pending, &response);
        response
    }

    /// Reports this claim's share of a coalesced request.
    pub(super) fn report_request(&self, verb: Verb, sent: Moment, outcome: RequestOutcome) {
        if let Some(mut pending) = self.engine.pending(verb, self.key(), || Some(self.subject())) {
            pending.sent = sent;
            pending.outcome = outcome;
        }
    }
}

impl Engine {
    /// Awaits a future with a timeout measured on the engine's clock.
    pub(crate) async fn limited<T>(
        &self,
        limit: Duration,
        waiting: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        limited(&*self.clock, limit, waiting).await
    }

    /// Waits for a request slot.
    pub(crate) async fn enter(&self, demand: Demand<'_>) -> Result<Slot<'_>> {
        match self.try_enter(demand) {
            Ok(slot) => Ok(slot),
            Err(queued) => queued.wait().await,
        }
    }

    /// Takes a request slot if one is free, and otherwise joins the queue for one.
    #[inline]
    pub(crate) fn try_enter(&self, demand: Demand<'_>) -> Result<Slot<'_>, Box<QueuedRequest<'_>>> {
        match self.provider.info().limiter() {
            None => Ok(Slot::unlimited(self.request_timeout)),
            Some(limiter) => self.try_enter_shard(limiter, demand),
        }
    }

    fn try_enter_shard<'a>(
        &'a self,
        limiter: &'a RequestLimiter,
        demand: Demand<'_>,
    ) -> Result<Slot<'a>, Box<QueuedRequest<'a>>> {
        let shard = demand.key.and_then(|key| self.ask_batches(|batches| batches.shard(key)));
        limiter.enter(shard.unwrap_or_default(), demand, self.request_timeout, &*self.clock)
    }

    /// Like [`Bound::request`], for a request that has a key but no claim.
    pub(crate) async fn request_for_key<T: Response, F: Future<Output = Result<T>>>(
        &self,
        key: &LockKey,
        verb: Verb,
        send: impl FnMut(bool) -> F,
    ) -> Result<T> {
        let mut slot = self.enter(Demand::new(Priority::Other, key)).await?;
        let pending = self.pending(verb, key, || None);
        let response = self.send(&mut slot, send).instrument(self.span(verb, key)).await;
        Pending::end(pending, &response);
        response
    }

    /// Like [`Bound::request`], for a batch renewal. One event is reported per claim.
    pub(crate) async fn request_batch<F: Future<Output = Result<Vec<Option<Grant>>>>>(
        &self,
        batch: &[&Bound],
        slot: &mut Slot<'_>,
        send: impl FnMut(bool) -> F,
    ) -> Result<Vec<Option<Grant>>> {
        let verb = Verb::Renew;
        if let Some(any) = batch.first() {
            any.release_orphans();
        }

        let pending: Vec<_> =
            batch.iter().map(|one| self.pending(verb, one.key(), || Some(one.subject()))).collect();
        let spans: Vec<_> = batch.iter().map(|one| self.span(verb, one.key())).collect();
        let responses = self.send_batch(verb.name(), batch.len(), spans.iter(), slot, send).await;

        for (index, mut pending) in pending.into_iter().enumerate() {
            if let Some(pending) = &mut pending {
                pending.outcome = request_outcome(&responses, index, |_| RequestOutcome::Renewed);
            }
        }
        responses
    }

    /// Sends a read-only request that concerns no single key. No event is reported.
    pub(crate) async fn request_read_only<T, F: Future<Output = Result<T>>>(
        &self,
        send: impl FnMut(bool) -> F,
    ) -> Result<T> {
        let mut slot = self.enter(Demand::new(Priority::Other, None)).await?;
        self.send(&mut slot, send).await
    }

    /// Sends a request within the budget of its slot, and records there whether the store
    /// responded. Every request goes through this method.
    ///
    /// It is resent if the connection turns out to be closed or a [login is
    /// pending](crate::Error::is_login_pending). An error has the worst effect of any copy.
    pub(super) async fn send<T, F: Future<Output = Result<T>>>(
        &self,
        slot: &mut Slot<'_>,
        mut send: impl FnMut(bool) -> F,
    ) -> Result<T> {
        let mut timeout = Timeout::new(&*self.clock, slot.budget.limit());
        if self.has_allowances {
            timeout.share();
        }

        let mut stray = false;
        let mut copies = 1;
        let mut resent = None;
        loop {
            // The async block lets a panic in `send` itself be caught too.
            let response = timeout.run(pin!(async { send(stray).await })).await;
            slot.record(&response);
            let Err(error) = response else { return response };
            let is_unsent = error.effect() == Effect::NotApplied;
            stray |= !is_unsent;

            if error.is_login_pending() {
                let began = timeout.start().0;
                let now = self.clock.now();
                *lock(&self.login_pending_at) = Some(now);

                // An open connection may become free, or the new password may arrive. Stopping
                // early reports this error rather than a timeout.
                let pause = (now.since(began) / 2).clamp(MIN_LOGIN_PAUSE, MAX_LOGIN_PAUSE);
                // Over HTTP, each copy travels to the store, and takes as long as the last one.
                let copy_takes = match self.has_allowances {
                    true => now.since(resent.unwrap_or(began)),
                    false => Duration::ZERO,
                };
                let needed = now.since(began) + 2 * (pause + copy_takes);
                if is_unsent && needed < slot.budget.limit() {
                    resent = Some(now.after(pause));
                    self.clock.sleep(pause).await;
                    continue;
                }
            }

            if error.is_disconnected() && copies < MAX_COPIES {
                copies += 1;
                continue;
            }
            return Err(if stray && is_unsent {
                error.with_effect(Effect::Unknown)
            } else {
                error
            });
        }
    }

    /// Returns whether a request has found a login pending within the last `period`.
    pub(crate) fn was_login_pending_within(&self, period: Duration) -> bool {
        let last = *lock(&self.login_pending_at);
        last.is_some_and(|last| self.clock.now().since(last) < period)
    }

    /// Creates the tracing span for a request.
    #[inline]
    pub(super) fn span(&self, verb: Verb, key: &LockKey) -> Span {
        tracing::trace_span!("request", verb = verb.name(), %key, provider = self.provider.info().name())
    }

    #[inline]
    fn pending<'a>(
        &'a self,
        verb: Verb,
        key: &'a LockKey,
        subject: impl FnOnce() -> Option<Subject>,
    ) -> Option<Box<Pending<'a>>> {
        // Boxed to keep the request future small, since most clients have no observer.
        self.reporter.is_listening(Level::TRACE).then(|| {
            Box::new(Pending {
                engine: self,
                verb,
                key,
                subject: subject(),
                sent: self.clock.now(),
                outcome: RequestOutcome::Dropped,
            })
        })
    }
}

/// An in-flight request that reports its outcome when dropped.
struct Pending<'a> {
    engine: &'a Engine,
    verb: Verb,
    key: &'a LockKey,
    subject: Option<Subject>,
    sent: Moment,
    outcome: RequestOutcome,
}

impl Pending<'_> {
    fn end<T: Response>(pending: Option<Box<Self>>, response: &Result<T>) {
        if let Some(mut pending) = pending {
            pending.outcome = match response {
                Ok(response) => response.outcome(),
                Err(error) if has_too_many_readers(error) => RequestOutcome::Held,
                Err(error) => RequestOutcome::Failed(error.kind()),
            };
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let Self { engine, verb, key, subject, sent, outcome } = *self;
        let now = engine.clock.now();
        let kind = EventKind::Request { verb, took: now.since(sent), outcome };
        engine.reporter.report(Event::new(&engine.source, now, key, subject, kind));
    }
}
