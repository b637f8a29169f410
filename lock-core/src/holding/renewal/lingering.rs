//! Waiting for renewals that have timed out, because a late response still extends the lease
//! (guarantee G6).
//!
//! The retry is sent beside such a *lingering* renewal, and the first success counts. A slow store
//! and a dead connection look the same until one of the two responds. The other is then dropped,
//! because on a store with few connections it would hold up the renewals of other locks.
//!
//! A lingering renewal keeps its request slot, and a lock has at most two renewals in flight.
//!
//! If a lingering renewal succeeds within half of the TTL, its retries stop. On a link where every
//! request times out, they would otherwise go on forever.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Handle;

use super::interval::{After, next_due};
use super::last::wait_for_detachment;
use crate::__private::spawn_on;
use crate::backend::caught;
use crate::clock::Moment;
use crate::error::Result;
use crate::holding::hold::Hold;
use crate::holding::validity::Validity;
use crate::limiter::Slot;
use crate::mutex;

/// Lingering renewals are dropped when only one part in this many is left of the usable lease.
///
/// Some backends notice a dead connection only when a request is dropped, and others send a key's
/// requests one at a time. Their retries need this last part.
const LAST_PART: u32 = 8;

/// The longest time that a renewal is awaited, counted from when it was sent.
const LONG_WAIT: Duration = Duration::from_secs(60);

/// The longest time that a renewal is awaited if its lock has another lingering one, or if slots
/// are scarce. This is the slowest response that guarantee G6 covers.
const SHORT_WAIT: Duration = Duration::from_secs(5);

type BoxedRequest<T> = Pin<Box<dyn Future<Output = Result<T>> + Send>>;

/// Owns a request while it waits for its response, so that a timeout does not drop it.
pub(super) struct Unanswered<T>(Mutex<Option<(Moment, BoxedRequest<T>)>>);

impl<T: Send + 'static> Unanswered<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Runs a request, which stays here if the returned future is dropped.
    pub(super) fn run(
        &self,
        now: Moment,
        request: impl Future<Output = Result<T>> + Send + 'static,
    ) -> impl Future<Output = Result<T>> {
        *mutex::lock(&self.0) = Some((now, Box::pin(request)));
        poll_fn(|context| {
            // Taken out, so that a request that panics is gone.
            let Some((sent, mut request)) = mutex::lock(&self.0).take() else {
                return Poll::Pending;
            };
            let poll = request.as_mut().poll(context);
            if poll.is_pending() {
                *mutex::lock(&self.0) = Some((sent, request));
            }
            poll
        })
    }

    /// Keeps the request running in the background, if it has timed out and could still help one of
    /// its locks. It records its own response.
    ///
    /// The caller must still have each lock's `LeaseChange`.
    pub(super) fn keep_waiting(self, mut slot: Slot<'_>, holds: Vec<Arc<Hold>>) {
        let Some((sent, request)) = mutex::lock(&self.0).take() else { return };
        let has_room = slot.keep_lingering();
        let members: Vec<_> =
            holds.iter().map(|hold| Lingering::new(hold, sent, has_room)).collect();
        let Some((until, urgent)) = most_urgent(&members) else { return };
        if urgent.hold.now() >= until {
            return;
        }
        if members.len() > 1
            && let Some(until) = members.iter().filter_map(Lingering::irreplaceable_until).max()
        {
            holds.iter().for_each(|hold| hold.state().renewal_mut().batch_needed_until = until);
        }

        // The request and its slot move to a task, so that the caller can go on to the retry.
        let bound = &urgent.hold.bound;
        let runtime = Handle::try_current().unwrap_or_else(|_| bound.runtime.clone());
        let engine = Arc::clone(&bound.engine);
        let moved = slot.into_moved();
        spawn_on(&runtime, async move {
            let restore =
                |moved| Some(engine.provider.info().limiter()?.restore(moved, &*engine.clock));
            let slot = moved.and_then(restore);
            tokio::select! {
                biased;
                () = wait_for_detachment(&holds) => holds.iter().for_each(|hold| retry_now(hold)),
                () = give_up(&members) => {}
                // A failure has been counted already, at the timeout.
                response = caught(request) => {
                    if let Some(mut slot) = slot {
                        slot.record(&response);
                    }
                }
            }
        });
    }
}

/// Returns the member for whose sake the request must be dropped first, and when.
fn most_urgent(members: &[Lingering]) -> Option<(Moment, &Lingering)> {
    let waiting = members.iter().filter_map(|one| Some((one.wait_until()?, one)));
    waiting.min_by_key(|(until, _)| *until)
}

/// Returns once no member needs the response, or the request must be dropped for the sake of one.
async fn give_up(members: &[Lingering]) {
    while let Some((_, urgent)) = most_urgent(members) {
        let changed = urgent.hold.changed.notified();
        let Some(until) = urgent.wait_until() else { continue };
        if urgent.hold.now() >= until {
            return;
        }
        tokio::select! {
            biased;
            () = changed => {}
            () = urgent.hold.bound.engine.clock.sleep_until(until) => {}
        }
    }
}

/// One lock's share of a lingering request. The hold counts it until it is dropped.
struct Lingering {
    hold: Arc<Hold>,
    sent: Moment,
    patience: Duration,
}

impl Lingering {
    fn new(hold: &Arc<Hold>, sent: Moment, has_room: bool) -> Self {
        let mut state = hold.state();
        let slowest = slowest_response(hold, &state.validity);
        let renewal = state.renewal_mut();
        let patience = match renewal.lingering {
            _ if !has_room => slowest, // other locks need the slot
            0 => LONG_WAIT,
            _ => SHORT_WAIT,
        };
        renewal.lingering += 1;
        Self { hold: Arc::clone(hold), sent, patience }
    }

    /// Returns when a slow store will have responded, if that leaves no time for it to respond to
    /// a retry as well.
    fn irreplaceable_until(&self) -> Option<Moment> {
        let validity = &self.hold.state().validity;
        let slowest = slowest_response(&self.hold, validity);
        let until = self.sent.after(slowest);
        (until.after(slowest) > last_part(&self.hold, validity).0).then_some(until)
    }

    /// Returns when to drop the request, or `None` if its response can no longer help this lock.
    fn wait_until(&self) -> Option<Moment> {
        let Self { hold, sent, patience } = self;
        let engine = &hold.bound.engine;
        let chosen = [hold.state().renewal().settings.timeout, engine.chosen_timeout()];
        let longest = chosen.into_iter().flatten().fold(LONG_WAIT, Duration::min);

        let state = hold.state();
        let validity = &state.validity;
        if state.over.is_some()
            || state.renewal().is_retry_needless(*sent)
            || validity.is_renewed_after(*sent)
        {
            return None;
        }

        let stop_at = validity.stop_at(engine.margins);
        let (last_part, part) = last_part(hold, validity);
        // If the store is known to be this slow, no retry could do better.
        let round_trip = engine.latency.of_renewals().saturating_mul(3) / 2;
        let expected = sent.after(round_trip);
        // Dropping a late retry only helps if there is time for another one.
        let is_last_retry = sent.after(part) > last_part && expected.after(round_trip) > stop_at;
        let until = if is_last_retry {
            stop_at
        } else {
            last_part.min(sent.after(*patience)).max(expected)
        };
        Some(until.min(stop_at).min(sent.after(longest)))
    }
}

impl Drop for Lingering {
    fn drop(&mut self) {
        let waited = self.hold.now().since(self.sent);
        let mut state = self.hold.state();
        let renewal = state.renewal_mut();
        renewal.lingering -= 1;
        if let Some(failing) = &mut renewal.failing {
            failing.record_wait(waited);
        }
        drop(state);

        self.hold.changed.notify_waiters();
    }
}

/// Returns a little more than the longest time that guarantee G6 allows a response.
fn slowest_response(hold: &Hold, validity: &Validity) -> Duration {
    SHORT_WAIT.min(validity.span(hold.bound.engine.margins).as_duration() * 3 / 8)
}

/// Returns the start and the length of the [last part](LAST_PART) of a lease.
fn last_part(hold: &Hold, validity: &Validity) -> (Moment, Duration) {
    let margins = hold.bound.engine.margins;
    let stop_at = validity.stop_at(margins);
    let length = stop_at.since(validity.start(margins)) / LAST_PART;
    (stop_at.before(length), length)
}

/// Brings the next background renewal forward, unless it is already running.
fn retry_now(hold: &Hold) {
    let state = hold.state();
    hold.renewal_queues.reschedule(&hold.bound, next_due(hold, &state, After::Interruption));
}
