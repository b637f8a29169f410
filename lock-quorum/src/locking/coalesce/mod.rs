//! Acquires and releases many keys with one request per node (guarantees Q1, T4).
//!
//! A batch adds nothing to the protocol. Each operation runs in the campaign of its own lock, as it
//! would alone, and only the first request to each node is shared. Raises, rollbacks and whatever a
//! node skips are sent individually.
//!
//! The shared request carries one proposed token for all keys. `Batch` has no such argument, so
//! only nodes that implement `NodeBatch` take part. An acquisition that loses a split vote counts
//! as skipped once every node has confirmed its rollback. If any node may still hold the key, the
//! client repeats the operation individually.

mod share;

use std::sync::Arc;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use lock_core::__private::{incomplete_batch, is_partial};
use lock_core::backend::{Attempt, BatchOperation, BatchResponse, Effect, Mode, Release};
use lock_core::{Error, Result};
use tokio::sync::MutexGuard;

pub use self::share::NodeBatch;
pub(crate) use self::share::Share;
use self::share::{Answer, Batches};
use crate::campaign::{Operation, Outcome};
use crate::coordinator::Outstanding;
use crate::locking::lock::QuorumLock;
use crate::locking::orphans::release_orphans;
use crate::nodes::members::Members;

pub(crate) async fn apply(
    members: &Arc<Members>,
    operations: &[BatchOperation],
) -> Result<Vec<Option<BatchResponse>>> {
    release_orphans(members);

    // Only exclusive claims take part, and only the first operation on each key.
    let lock_for = |(index, operation): (usize, &BatchOperation)| {
        let claim = operation.claim();
        let repeats = operations[..index].iter().any(|one| one.claim().key() == claim.key());
        if repeats || claim.mode() != Mode::Exclusive {
            return None;
        }
        let create = || QuorumLock::new(Arc::clone(members), claim.clone());
        members.locks.find_or(claim, create)
    };
    let locks: Vec<_> = operations.iter().enumerate().map(lock_for).collect();

    let floor = members.proposal();
    let participation = members.decide_participation();
    let mut batches = Batches::new(members.nodes.len());
    let mut started = Vec::with_capacity(operations.len());
    for (lock, operation) in locks.iter().zip(operations) {
        let quorum_operation = match operation {
            BatchOperation::Acquire(_) => Operation::Acquire { floor },
            BatchOperation::Release(_) => Operation::Release,
        };
        started.push(lock.as_deref().and_then(|lock| {
            let serial = lock.try_begin(quorum_operation)?;
            let coordinator = &lock.coordinator;
            let requests = coordinator.campaign().start(quorum_operation, &participation);
            let responses = requests.into_iter().map(|request| {
                coordinator.send_in_batch(request, batches.add(request.node, operation))
            });
            let outstanding = Outstanding::new(coordinator, responses.collect());
            Some(Member { lock, operation: quorum_operation, outstanding, _serial: serial })
        }));
    }

    batches.send(members, floor);
    combine(finish(members, started).await)
}

/// Returns the result of each operation, or gives up on it one node timeout after the first result.
///
/// Otherwise a key that needs a slow node or a second round could make the others time out.
async fn finish(members: &Members, started: Vec<Option<Member<'_>>>) -> Vec<Answer> {
    let mut results: Vec<_> = started.iter().map(|one| one.is_none().then_some(Ok(None))).collect();
    let started = started.into_iter().enumerate().filter_map(|(index, one)| Some((index, one?)));
    let mut running: FuturesUnordered<_> =
        started.map(|(index, member)| member.finish().map(move |result| (index, result))).collect();
    if let Some((index, result)) = running.next().await {
        results[index] = Some(result);
        let mut rest = running.take_until(members.clock.sleep(members.node_timeout));
        while let Some((index, result)) = rest.next().await {
            results[index] = Some(result);
        }
    }
    let too_slow =
        || Err(incomplete_batch("some operations of a batch took longer than the others"));
    results.into_iter().map(|result| result.unwrap_or_else(too_slow)).collect()
}

/// An operation whose campaign has started.
struct Member<'a> {
    lock: &'a QuorumLock,
    operation: Operation,
    outstanding: Outstanding<'a>,
    _serial: MutexGuard<'a, ()>,
}

impl Member<'_> {
    async fn finish(self) -> Answer {
        let lock = self.lock;
        let _serial = self._serial;
        let outcome = self.outstanding.outcome().await?;

        if self.operation == Operation::Release {
            // The client learns of a lost lock from the release that it then sends alone. An error
            // would make it assume that this batch had freed the key (guarantee G4).
            let is_released = lock.conclude_release(outcome)? == Release::Released;
            return Ok(is_released.then_some(BatchResponse::Released));
        }

        // Another round after a split vote would hold up the other members.
        let attempt = match outcome {
            Outcome::Split(_) => None,
            outcome => Some(lock.conclude_attempt(outcome)),
        };
        match attempt {
            Some(Ok(Attempt::Granted(grant))) => Ok(Some(BatchResponse::Granted(grant))),
            Some(Ok(Attempt::Held(busy))) => Ok(Some(BatchResponse::Held(busy))),
            Some(Err(error)) if error.is_unavailable() => Err(error),
            // A member can be left to a request of its own only once no node may hold its key.
            _ if lock.coordinator.wait_until_clear().await => Ok(None),
            _ => Err(incomplete_batch("a node may still hold a key that the quorum did not grant")),
        }
    }
}

/// Returns the members' responses, or an error if the effect of any operation is in doubt.
///
/// The client fails every operation after an outage, so that is reported only if no member had
/// another result. After any other error, it sends each operation individually.
fn combine(results: Vec<Answer>) -> Result<Vec<Option<BatchResponse>>> {
    let has_failed = |error: &Error| error.is_unavailable() && !is_partial(error);
    let is_outage = results.iter().all(|one| one.as_ref().is_err_and(has_failed));
    let is_untouched = |one: &Result<_>| {
        one.as_ref().is_err_and(|error: &Error| error.effect() == Effect::NotApplied)
    };
    let effect =
        if results.iter().all(is_untouched) { Effect::NotApplied } else { Effect::Unknown };
    results.into_iter().collect::<Result<_>>().map_err(|error| {
        if has_failed(&error) && !is_outage {
            incomplete_batch("some operations of a batch did not reach a majority")
                .with_source(error)
        } else {
            error.with_effect(effect)
        }
    })
}
