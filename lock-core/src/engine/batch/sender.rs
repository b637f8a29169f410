//! The tasks that send coalesced requests.
//!
//! No caller sends a batch itself, because the others would depend on that caller being polled.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::{Notify, watch};

use super::coalescer::{Added, Kind, TrafficId};
use super::member::{Entry, Presence, Report};
use super::{Outcome, mismatch, one_each, request_outcome};
use crate::__private::{spawn, within};
use crate::backend::{BatchOperation, BatchResponse};
use crate::engine::Engine;
use crate::error::{Effect, Result};
use crate::limiter::{Budget, Demand, Priority, Slot, share_woken_task};
use crate::observe::Response;
use crate::value::LockKey;

/// Starts the task that an addition to a gathering calls for, if any.
pub(super) fn start(engine: &Arc<Engine>, id: TrafficId, kind: Kind, added: Added) {
    match added {
        Added::Nothing => return,
        Added::Opened(wake) => {
            let sender = Sender { engine: Arc::clone(engine), id, kind, is_open: true };
            spawn(sender.run(wake));
        }
        Added::Filled(entries) => {
            let engine = Arc::clone(engine);
            spawn(async move {
                let Some(oldest) = entries.first() else { return };
                let key = oldest.key().clone();
                let since = Some(oldest.joined);
                let demand = Demand { since, operations: entries.len(), ..demand(kind, &key) };
                if let Ok(slot) = engine.enter(demand).await {
                    send(&engine, id, slot, entries).await;
                }
            });
        }
    }

    share_woken_task();
}

fn demand(kind: Kind, key: &LockKey) -> Demand<'_> {
    let priority = match kind {
        Kind::Acquire => Priority::Other,
        Kind::Release => Priority::Release,
    };
    Demand { is_batch: true, ..Demand::new(priority, key) }
}

/// Sends a gathering that has not filled up. If it is dropped first, because it got no slot or its
/// runtime shut down, the members proceed individually.
struct Sender {
    engine: Arc<Engine>,
    id: TrafficId,
    kind: Kind,
    /// The gathering is still this sender's.
    is_open: bool,
}

impl Sender {
    async fn run(mut self, wake: Arc<Notify>) {
        let engine = Arc::clone(&self.engine);
        let id = self.id;
        let kind = self.kind;

        // Let operations gather while an earlier request is in flight.
        let until = engine.coalescer.with(id, |traffic| traffic.held_back_until());
        if engine.clock.now() < until {
            tokio::select! {
                biased;
                () = wake.notified() => {}
                () = engine.clock.sleep_until(until) => {}
            }
        }
        let_ready_tasks_run().await;

        // The batch keeps growing while it waits for a slot.
        let key = engine.coalescer.with(id, |traffic| traffic.any_key_or_close(kind));
        self.is_open = key.is_some();
        let Some(key) = key else { return };
        let (slot, has_waited) = match engine.try_enter(demand(kind, &key)) {
            Ok(slot) => (Ok(slot), false),
            Err(queued) => (queued.wait().await, true),
        };
        let Ok(slot) = slot else { return };

        self.is_open = false;
        let may_mix = engine.provider.as_batch().is_some_and(|store| !store.has_slow_grants());
        let entries = engine.coalescer.with(id, |traffic| {
            let mut entries = traffic.close(kind);
            if may_mix {
                traffic.top_up(&mut entries);
            }
            entries
        });

        // A lone operation is cheaper on the single path, unless it would queue for a slot again.
        if entries.len() > 1 || has_waited {
            send(&engine, id, slot, entries).await;
        } else {
            drop(slot);
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if self.is_open {
            drop(self.engine.coalescer.with(self.id, |traffic| traffic.close(self.kind)));
        }
    }
}

/// Moves this task behind those that are ready, so that their operations can join its batch.
/// `tokio::task::yield_now` would tie it to a worker that may be about to block.
async fn let_ready_tasks_run() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Sends one batch and reports to its members. Gives up once all of them have left.
async fn send(engine: &Engine, id: TrafficId, mut slot: Slot<'_>, entries: Vec<Entry>) {
    let now = engine.clock.now();
    // Each member deducts its own wait.
    slot.budget = Budget::new(engine.request_timeout);

    // Leave out the members whose callers have gone.
    let mut operations = Vec::with_capacity(entries.len());
    let mut members = Vec::with_capacity(entries.len());
    let mut presences = Vec::with_capacity(entries.len());
    for entry in entries {
        let Some((operation, member, presence)) = entry.depart(now, &slot) else { continue };
        operations.push(operation);
        members.push(member);
        presences.push(presence);
    }
    if operations.is_empty() {
        return;
    }

    let mut in_flight = engine.coalescer.begin(id, 0, now);
    slot.carry(operations.len());

    let mut is_repeated = false;
    let mut is_first = true;
    let operations = &*operations;
    let request = |stray| {
        is_repeated |= stray;
        // The undo of a member that has left blocks its request only for a limited time (guarantee
        // U1), so the others continue individually.
        let is_stale = !std::mem::take(&mut is_first) && presences.iter().any(Presence::has_left);
        async move {
            if is_stale {
                Ok(vec![None; operations.len()])
            } else {
                apply(engine, operations).await
            }
        }
    };

    let spans = presences.iter().map(|presence| &presence.span).collect::<Vec<_>>().into_iter();
    let limit = presences.iter().map(|presence| presence.limit).min().unwrap_or_default();
    let all_left = async {
        for member in &mut members {
            member.closed().await;
        }
    };
    let sending = engine.send_batch("batch", operations.len(), spans, &mut slot, request);
    let responses = tokio::select! {
        biased;
        responses = within(limit, sending) => responses,
        () = all_left => return,
    };
    drop((slot, presences));

    let until = in_flight.hold_back(engine.clock.now());
    let unread = watch::Sender::new(());
    let may_resend = engine.provider.info().may_resend();
    for (index, member) in members.into_iter().enumerate() {
        let stray = match &responses {
            // If the driver resent the batch, the first copy may have applied an operation that the
            // response to the second reports as skipped.
            Ok(all) => is_repeated || may_resend && all[index].is_none(),
            Err(error) => error.effect() != Effect::NotApplied,
        };
        let event = request_outcome(&responses, index, Response::outcome);
        let outcome = Outcome::of(&responses, index);
        let _ = member.send(Report { outcome, event, stray, _unread: unread.subscribe() });
    }

    // Hold the next batch back until the members have resumed, so that they can join it.
    tokio::select! {
        biased;
        () = unread.closed() => {}
        () = engine.clock.sleep_until(until) => {}
    }
}

/// Calls the backend, and rejects all results if one cannot belong to its operation.
async fn apply(engine: &Engine, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
    let Some(store) = engine.provider.as_batch() else { return Ok(vec![None; batch.len()]) };
    let responses = one_each(store.apply_batch(batch).await?, batch.len())?;
    let fits = |(operation, response): (&BatchOperation, &Option<BatchResponse>)| {
        let is_release = matches!(operation, BatchOperation::Release(_));
        response.is_none_or(|response| (response == BatchResponse::Released) == is_release)
    };
    if batch.iter().zip(&responses).all(fits) { Ok(responses) } else { Err(mismatch()) }
}
