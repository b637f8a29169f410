//! Sending many operations in one request (guarantees T3, T4).
//!
//! Renewals, acquisitions and releases follow the same rules. Operations with the same [`Route`]
//! share a request and a slot, the store confirms the ordinary cases, and every other operation is
//! sent again individually. They differ only in how they meet: renewals are due at known times and
//! come from the renewal queue, while the others are gathered by the [`Coalescer`] as they arrive.
//!
//! Acquisitions and releases have these further rules:
//!
//! * A batch has at most 32 members. Larger ones would make the client and the store take turns
//!   instead of working in parallel.
//! * Batches count by their operations against the provider's limit, or a burst would queue in the
//!   network and time out there. Four full batches always fit, and renewals are exempt.
//! * A request in flight holds the next batch back for at most a millisecond, so a distant store
//!   still gets concurrent requests. A batch keeps growing while it waits for a slot.
//! * Only the first attempt of an exclusive acquisition is batched, and the first release of a lock
//!   that this attempt was granted. Retries go alone so that one bad key cannot fail a batch twice,
//!   and waiters go alone so that no hand-over takes a second round trip.
//! * A lease is renewed until the batch with its release is actually sent.

mod coalescer;
mod member;
mod sender;

use std::panic::{AssertUnwindSafe, catch_unwind};

use tracing::{Instrument as _, Span};

pub(crate) use self::coalescer::Coalescer;
pub(crate) use self::member::Reply;
use super::Engine;
use crate::backend::RenewBatch;
use crate::error::{Effect, Error, ErrorKind, Partial, Result};
use crate::limiter::Slot;
use crate::observe::RequestOutcome;
use crate::value::LockKey;

/// Where a key's requests go. Only operations with the same route can share a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Route {
    shard: u64,
    group: u64,
}

/// The result of a batch for one of its operations.
pub(crate) enum Outcome<T> {
    Confirmed(T),
    /// The operation must be sent individually.
    Unconfirmed,
    /// The store was unavailable, so sending the operation individually would not help.
    Failed(Error),
}

impl<T: Copy> Outcome<T> {
    /// Picks one operation's outcome from the result of [`Engine::send_batch`].
    pub(crate) fn of(responses: &Result<Vec<Option<T>>>, index: usize) -> Self {
        match responses {
            Ok(all) => all[index].map_or(Self::Unconfirmed, Self::Confirmed),
            Err(error) if error.is_outage() => Self::Failed(error.clone()),
            Err(_) => Self::Unconfirmed,
        }
    }
}

/// Describes one operation's share of a batch for its `Request` event.
pub(super) fn request_outcome<T>(
    responses: &Result<Vec<Option<T>>>,
    index: usize,
    confirmed: impl FnOnce(&T) -> RequestOutcome,
) -> RequestOutcome {
    match responses {
        Ok(all) => all[index].as_ref().map_or(RequestOutcome::Answered, confirmed),
        Err(error) if error.partial() == Some(Partial::Batch) => RequestOutcome::Answered,
        Err(error) => RequestOutcome::Failed(error.kind()),
    }
}

/// Builds the error for results that cannot be matched to their operations.
fn mismatch() -> Error {
    Error::new(ErrorKind::Corrupt, "the results of a batch do not match its operations")
        .with_effect(Effect::Unknown)
}

/// Checks that a batch of `claims` operations has returned exactly one result for each.
pub(crate) fn one_each<T>(responses: Vec<T>, claims: usize) -> Result<Vec<T>> {
    if responses.len() == claims { Ok(responses) } else { Err(mismatch()) }
}

impl Engine {
    /// Returns a key's route, or `None` if the backend has no batches.
    pub(crate) fn route(&self, key: &LockKey) -> Option<Route> {
        self.ask_batches(|store| Route { shard: store.shard(key), group: store.group(key) })
    }

    /// Asks the backend where a key belongs. Returns `None` if it has no batches, or if it panics,
    /// which must not stop the renewals of other locks (bug B-W4).
    pub(super) fn ask_batches<T>(&self, ask: impl FnOnce(&dyn RenewBatch) -> T) -> Option<T> {
        catch_unwind(AssertUnwindSafe(|| self.provider.as_renew_batch().map(ask))).ok()?
    }

    /// Sends a batch of `claims` operations like any other request. Its span follows from those of
    /// its `members`.
    pub(super) async fn send_batch<T, F: Future<Output = Result<Vec<Option<T>>>>>(
        &self,
        verb: &'static str,
        claims: usize,
        members: impl Iterator<Item = &Span>,
        slot: &mut Slot<'_>,
        send: impl FnMut(bool) -> F,
    ) -> Result<Vec<Option<T>>> {
        let provider = self.provider.info().name();
        let span = tracing::trace_span!("request", verb, claims, provider);
        for member in members {
            span.follows_from(member);
        }
        self.send(slot, send).instrument(span).await
    }
}
