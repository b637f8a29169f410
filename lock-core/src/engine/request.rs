//! Requests to the backend, with a time limit, and reported when they end.

use std::time::Duration;

use tracing::{Instrument as _, Level, Span};

use super::{Bound, Engine};
use crate::backend::{Grant, Verb, limited};
use crate::clock::Moment;
use crate::error::{Effect, Result};
use crate::gate::{Pass, Urgency};
use crate::observe::{Answer, Event, EventKind, Identity, RequestOutcome};
use crate::value::LockKey;

/// How often a request is sent at most, if its connections turn out to be closed.
///
/// One more copy is enough after a pause. But if several runtimes share a client, the new
/// connection may belong to one that ends just then, and so may the next.
const MOST_COPIES: u32 = 10;

impl Bound {
    /// Sends one request for the claim to the backend through [`limited`], by the engine's clock.
    ///
    /// If its connection turns out to be closed, the request is sent again within its time limit.
    /// The argument of `send` says whether an earlier copy may still take effect.
    pub(crate) async fn request<T: Answer, F: Future<Output = Result<T>>>(
        &self,
        verb: Verb,
        limit: Duration,
        send: impl FnMut(bool) -> F,
    ) -> Result<T> {
        self.give_back_left();
        let pending = self.engine.pending(verb, self.key(), || Some(self.identity()));
        let answer = self.engine.limited(limit, repeat_if_disconnected(send));
        let answer = answer.instrument(self.engine.span(verb, self.key())).await;
        Pending::end(pending, &answer);
        answer
    }
}

impl Engine {
    /// Waits for something with a time limit, by the engine's clock.
    pub(crate) async fn limited<T>(
        &self,
        limit: Duration,
        waiting: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        limited(&*self.clock, limit, waiting).await
    }

    /// Waits until the provider can work on one more request. `None` if it has no limit.
    pub(crate) async fn enter(&self, urgency: Urgency) -> Result<Option<Pass<'_>>> {
        match self.provider.info().gate() {
            None => Ok(None),
            Some(gate) => gate.enter(urgency, self.request_timeout, &*self.clock).await.map(Some),
        }
    }

    /// Sends one request about a key, as [`Bound::request`] does.
    pub(crate) async fn request_about<T: Answer, F: Future<Output = Result<T>>>(
        &self,
        key: &LockKey,
        verb: Verb,
        send: impl FnMut(bool) -> F,
    ) -> Result<T> {
        let _pass = self.enter(Urgency::Other).await?;
        let pending = self.pending(verb, key, || None);
        let answer = self.limited(self.request_timeout, repeat_if_disconnected(send));
        let answer = answer.instrument(self.span(verb, key)).await;
        Pending::end(pending, &answer);
        answer
    }

    /// Sends one request that renews a batch, as [`Bound::request`] does. It is reported for each
    /// claim.
    pub(crate) async fn request_batch<F: Future<Output = Result<Vec<Option<Grant>>>>>(
        &self,
        batch: &[&Bound],
        limit: Duration,
        send: impl FnMut(bool) -> F,
    ) -> Result<Vec<Option<Grant>>> {
        let (verb, claims, provider) = (Verb::Renew, batch.len(), self.provider.info().name());
        if let Some(any) = batch.first() {
            any.give_back_left();
        }
        let pending: Vec<_> = batch
            .iter()
            .map(|one| self.pending(verb, one.key(), || Some(one.identity())))
            .collect();
        let span = tracing::trace_span!("request", verb = verb.name(), claims, provider);
        let answers = self.limited(limit, repeat_if_disconnected(send)).instrument(span).await;
        // If an answer is missing or left over, nobody knows whose the others are.
        let answers = answers.map(|all| if all.len() == claims { all } else { vec![None; claims] });
        for (place, pending) in pending.into_iter().enumerate() {
            Pending::end(pending, &answers.as_ref().map(|all| all[place]).map_err(Clone::clone));
        }
        answers
    }

    /// Sends one request that is about no single key, and changes nothing. It is not reported.
    pub(crate) async fn request_to_read<T, F: Future<Output = Result<T>>>(
        &self,
        send: impl FnMut(bool) -> F,
    ) -> Result<T> {
        let _pass = self.enter(Urgency::Other).await?;
        self.limited(self.request_timeout, repeat_if_disconnected(send)).await
    }

    /// Makes the span of one request, for those who trace.
    fn span(&self, verb: Verb, key: &LockKey) -> Span {
        tracing::trace_span!("request", verb = verb.name(), %key, provider = self.provider.info().name())
    }

    fn pending<'a>(
        &'a self,
        verb: Verb,
        key: &'a LockKey,
        identity: impl FnOnce() -> Option<Identity>,
    ) -> Option<Box<Pending<'a>>> {
        // Boxed, because most clients have no observer, and the request is moved around with it.
        self.reporter.is_listening(Level::TRACE).then(|| {
            Box::new(Pending {
                engine: self,
                verb,
                key,
                identity: identity(),
                sent: self.clock.now(),
                outcome: RequestOutcome::Dropped,
            })
        })
    }
}

/// Sends a request, and again if its connection turned out to be closed.
async fn repeat_if_disconnected<T, F: Future<Output = Result<T>>>(
    mut send: impl FnMut(bool) -> F,
) -> Result<T> {
    let (mut stray, mut copies) = (false, 1);
    loop {
        match send(stray).await {
            Err(error) if error.is_disconnected() && copies < MOST_COPIES => {
                stray |= error.effect() != Effect::NotApplied;
                copies += 1;
            }
            Err(error) if stray => return Err(error.with_effect(Effect::Unknown)),
            answer => return answer,
        }
    }
}

/// A request under way that will be reported.
struct Pending<'a> {
    engine: &'a Engine,
    verb: Verb,
    key: &'a LockKey,
    identity: Option<Identity>,
    sent: Moment,
    outcome: RequestOutcome,
}

impl Pending<'_> {
    fn end<T: Answer>(pending: Option<Box<Self>>, answer: &Result<T>) {
        if let Some(mut pending) = pending {
            pending.outcome = match answer {
                Ok(answer) => answer.outcome(),
                Err(error) => RequestOutcome::Failed(error.kind()),
            };
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let Self { engine, verb, key, identity, sent, outcome } = *self;
        let now = engine.clock.now();
        let kind = EventKind::Request { verb, took: now.since(sent), outcome };
        engine.reporter.report(Event::new(&engine.source, now, key, identity, kind));
    }
}
