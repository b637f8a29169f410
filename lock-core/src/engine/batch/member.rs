//! One caller's share of a coalesced request: its timeout, its cancellation and its event.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tracing::Span;

use super::coalescer::{Kind, TrafficId};
use super::{Outcome, sender};
use crate::backend::{BatchOperation, BatchResponse, Claim, Verb, timed_out};
use crate::clock::Moment;
use crate::engine::Bound;
use crate::error::{Effect, Error, ErrorKind};
use crate::limiter::{Budget, Slot};
use crate::mutex;
use crate::observe::RequestOutcome;
use crate::value::LockKey;

/// Runs just before an operation is sent, and returns whether it may still be.
type Prepare = Box<dyn FnOnce() -> bool + Send>;

enum Progress {
    /// Dropping the sender wakes the member. It has one only once it has waited for a whole
    /// timeout.
    Gathering {
        _wake: Option<oneshot::Sender<()>>,
    },
    Sent {
        at: Moment,
        budget: Budget,
    },
    /// The caller has left, so the operation must not be sent.
    Withdrawn,
}

/// What a batch tells one of its members.
pub(super) struct Report {
    pub(super) outcome: Outcome<BatchResponse>,
    pub(super) event: RequestOutcome,
    /// The operation may have taken effect, or may yet, beyond what `outcome` says.
    pub(super) stray: bool,
    /// Dropping this tells the batch that the member has resumed or left.
    pub(super) _unread: watch::Receiver<()>,
}

/// The batch's side of a [`Member`]. Dropping it makes the member proceed individually.
pub(super) struct Entry {
    operation: BatchOperation,
    prepare: Option<Prepare>,
    pub(super) joined: Moment,
    progress: Arc<Mutex<Progress>>,
    report: oneshot::Sender<Report>,
    /// The operation's own `request` span, in its caller's trace.
    span: Span,
}

/// Tells a batch that has been sent whether a member is still waiting.
pub(super) struct Presence {
    progress: Arc<Mutex<Progress>>,
    pub(super) span: Span,
    /// The member's timeout.
    pub(super) limit: Duration,
}

impl Presence {
    pub(super) fn has_left(&self) -> bool {
        matches!(*mutex::lock(&self.progress), Progress::Withdrawn)
    }
}

impl Entry {
    pub(super) fn key(&self) -> &LockKey {
        self.operation.claim().key()
    }

    pub(super) fn kind(&self) -> Kind {
        Kind::of(&self.operation)
    }

    /// Marks the operation as sent, unless its caller has left or objects.
    ///
    /// The time that it has waited since the store's last response is deducted from its budget.
    pub(super) fn depart(
        self,
        at: Moment,
        slot: &Slot<'_>,
    ) -> Option<(BatchOperation, oneshot::Sender<Report>, Presence)> {
        let mut progress = mutex::lock(&self.progress);
        if matches!(*progress, Progress::Withdrawn) || self.prepare.is_some_and(|ready| !ready()) {
            return None;
        }

        let waited = at.since(self.joined.max(slot.last_response()));
        let budget = slot.budget.after_waiting(waited);
        *progress = Progress::Sent { at, budget };
        drop(progress);
        let presence = Presence { progress: self.progress, span: self.span, limit: budget.limit() };
        Some((self.operation, self.report, presence))
    }
}

/// The result of a coalesced operation.
pub(crate) struct Reply {
    pub(crate) outcome: Outcome<BatchResponse>,
    /// The time just before the batch was sent, or else when the operation joined it.
    pub(crate) since: Moment,
}

/// An operation that has joined a batch. Dropping it affects no other member.
pub(crate) struct Member<'a> {
    bound: &'a Bound,
    id: TrafficId,
    verb: Verb,
    joined: Moment,
    progress: Arc<Mutex<Progress>>,
    report: oneshot::Receiver<Report>,
    /// The caller's flag for a request with an unknown outcome, updated even on cancellation.
    stray: &'a mut bool,
    has_left: bool,
}

impl Bound {
    /// Adds an acquire request to a batch, or returns `None` if it should be sent individually.
    pub(crate) fn acquire_in_batch<'a>(&'a self, stray: &'a mut bool) -> Option<Member<'a>> {
        self.join_batch(Verb::TryAcquire, BatchOperation::Acquire, || None, stray)
    }

    /// Likewise for a release. The closure from `prepare` runs just before the batch is sent, and
    /// returns whether the release may be part of it.
    pub(crate) fn release_in_batch<'a>(
        &'a self,
        prepare: impl FnOnce() -> Prepare,
        stray: &'a mut bool,
    ) -> Option<Member<'a>> {
        self.join_batch(Verb::Release, BatchOperation::Release, || Some(prepare()), stray)
    }

    /// Returns whether an operation might join a batch. This is cheap.
    pub(crate) fn has_company(&self) -> bool {
        !self.engine.coalescer.is_idle()
    }

    fn join_batch<'a>(
        &'a self,
        verb: Verb,
        operation: fn(Claim) -> BatchOperation,
        prepare: impl FnOnce() -> Option<Prepare>,
        stray: &'a mut bool,
    ) -> Option<Member<'a>> {
        let engine = &self.engine;
        let id = engine.traffic_id(self.key())?;
        let joined = engine.clock.now();
        let span = engine.span(verb, self.key());

        let (kind, added, progress, report) = engine.coalescer.with(id, |traffic| {
            traffic.admits(self.key()).then(|| {
                let (sender, report) = oneshot::channel();
                let progress = Arc::new(Mutex::new(Progress::Gathering { _wake: None }));
                let entry = Entry {
                    operation: operation(self.claim.clone()),
                    prepare: prepare(),
                    joined,
                    progress: Arc::clone(&progress),
                    report: sender,
                    span: span.clone(),
                };
                (entry.kind(), traffic.add(entry), progress, report)
            })
        })?;

        let member =
            Member { bound: self, id, verb, joined, progress, report, stray, has_left: false };
        sender::start(engine, id, kind, added);
        self.release_orphans();
        Some(member)
    }
}

impl Member<'_> {
    /// Waits for the operation's result, for at most `limit` after the batch is sent and never
    /// past `deadline`.
    ///
    /// Until it is sent, a batch waits for a slot for as long as the store keeps responding.
    pub(crate) async fn reply(mut self, limit: Duration, deadline: Moment) -> Reply {
        let engine = &*self.bound.engine;
        let mut check_at = self.joined.after(limit.min(engine.request_timeout)).min(deadline);
        let mut departure = None;
        let received = loop {
            tokio::select! {
                biased;
                report = &mut self.report => break Some(report),
                () = engine.clock.sleep_until(check_at) => {}
                Some(_) = async { Some(departure.take()?.await) } => {}
            }

            // The timeout counts from when the batch is sent, which may not have happened yet.
            check_at = match &mut *mutex::lock(&self.progress) {
                Progress::Sent { at, budget } => {
                    at.after(budget.at_most(limit).limit()).min(deadline)
                }
                // A backlog can have many thousands of members, so they must not poll.
                gathering => {
                    let (wake, woken) = oneshot::channel();
                    *gathering = Progress::Gathering { _wake: Some(wake) };
                    departure = Some(woken);
                    deadline
                }
            };
            if engine.clock.now() >= check_at {
                break None;
            }
        };

        // Without a report, an operation that was sent may still take effect.
        let sent = self.leave();
        let now = engine.clock.now();
        let (outcome, event, stray) = match received {
            Some(Ok(Report { outcome, event, stray, .. })) => (outcome, event, stray),
            Some(Err(_batch_was_dropped)) => (Outcome::Unconfirmed, RequestOutcome::Dropped, true),
            None => {
                let error = match sent {
                    Some(sent) => timed_out(now.since(sent)),
                    None => not_sent(now.since(self.joined)),
                };
                (Outcome::Failed(error), RequestOutcome::Failed(ErrorKind::Unavailable), true)
            }
        };

        self.record(sent, event, stray);
        Reply { outcome, since: sent.unwrap_or(self.joined) }
    }

    /// Leaves the batch, and returns when the operation was sent, if it was.
    fn leave(&mut self) -> Option<Moment> {
        self.has_left = true;
        let progress = std::mem::replace(&mut *mutex::lock(&self.progress), Progress::Withdrawn);
        self.bound.engine.coalescer.with(self.id, |traffic| traffic.operations -= 1);
        let Progress::Sent { at, .. } = progress else { return None };
        Some(at)
    }

    fn record(&mut self, sent: Option<Moment>, event: RequestOutcome, stray: bool) {
        if let Some(sent) = sent {
            *self.stray |= stray;
            self.bound.report_request(self.verb, sent, event);
        }
    }
}

impl Drop for Member<'_> {
    fn drop(&mut self) {
        if !self.has_left {
            let sent = self.leave();
            let stray = true; // nobody will see the response
            self.record(sent, RequestOutcome::Dropped, stray);
        }
    }
}

fn not_sent(waited: Duration) -> Error {
    let message = format!("too many requests were in flight to send within {waited:.1?}");
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied)
}
