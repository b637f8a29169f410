//! Waiting for renewals that have timed out, because a late response still extends the lease
//! (guarantee G6).
//!
//! The retry is sent beside such an *overdue* renewal, and the first success counts. A slow store
//! and a dead connection look the same until one of the two responds. The other is then dropped,
//! because on a store with few connections it would hold up the renewals of other locks.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Handle;

use super::hold::Hold;
use super::validity::{LONGEST_WAIT, Sent};
use crate::backend::{Renewal, caught};
use crate::clock::Moment;
use crate::error::Result;
use crate::loss::Loss;
use crate::mutex;
use crate::observe::HoldOutcome;

/// Overdue renewals are dropped when only one part in this many is left of the usable lease.
///
/// Some backends notice a dead connection only when a request is dropped, and others send a key's
/// requests one at a time. Their retries need this last part.
const LAST_PART: u32 = 8;

type BoxedRequest<T> = Pin<Box<dyn Future<Output = Result<T>> + Send>>;

/// Owns a request while it waits for its response, so that a timeout does not drop it.
pub(super) struct Unanswered<T>(Mutex<Option<BoxedRequest<T>>>);

impl<T: Send + 'static> Unanswered<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Runs a request, which stays here if the returned future is dropped.
    pub(super) fn run(
        &self,
        request: impl Future<Output = Result<T>> + Send + 'static,
    ) -> impl Future<Output = Result<T>> {
        *mutex::lock(&self.0) = Some(Box::pin(request));
        poll_fn(|context| {
            // Taken out, so that a request that panics is gone.
            let Some(mut request) = mutex::lock(&self.0).take() else { return Poll::Pending };
            let poll = request.as_mut().poll(context);
            if poll.is_pending() {
                *mutex::lock(&self.0) = Some(request);
            }
            poll
        })
    }

    /// Keeps waiting in the background, if the request has timed out and could still help one of
    /// its `members`. `renewal` picks a member's result from the response, by its index.
    ///
    /// The caller must still have the members' [lease changes](super::renewal::LeaseChange).
    pub(super) fn keep_waiting<'a>(
        self,
        members: impl IntoIterator<Item = (&'a Arc<Hold>, Sent)>,
        renewal: fn(&Hold, &T, usize) -> Option<Renewal>,
    ) {
        let Some(request) = mutex::lock(&self.0).take() else { return };
        let begin = |(index, (hold, sent))| Some((index, Overdue::begin(hold, sent)?));
        let members: Vec<_> = members.into_iter().enumerate().filter_map(begin).collect();
        let Some((_, any)) = members.first() else { return };
        let runtime = Handle::try_current().unwrap_or_else(|_| any.hold.bound.runtime.clone());
        runtime.spawn(async move {
            let response = tokio::select! {
                biased;
                () = give_up(&members) => return,
                response = caught(request) => response,
            };
            // A failure has been counted already, at the timeout.
            let Ok(response) = response else { return };
            for (index, member) in &members {
                if let Some(renewal) = renewal(&member.hold, &response, *index) {
                    member.apply(renewal);
                }
            }
        });
    }
}

/// Returns once no member needs the response, or the request must be dropped for the sake of one.
async fn give_up(members: &[(usize, Overdue)]) {
    loop {
        let waiting = members.iter().filter_map(|(_, one)| Some((one.wait_until()?, one)));
        let Some((_, urgent)) = waiting.min_by_key(|(until, _)| *until) else { return };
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

/// One lock's share of an overdue request. The hold counts it until it is dropped.
struct Overdue {
    hold: Arc<Hold>,
    sent: Sent,
}

impl Overdue {
    /// Returns `None` if the request should be dropped now.
    fn begin(hold: &Arc<Hold>, sent: Sent) -> Option<Self> {
        hold.wait_until(sent).filter(|until| hold.now() < *until)?;
        let mut state = hold.state();
        state.validity.keep_waiting(sent);
        state.cold.get_or_insert_default().overdue += 1;
        Some(Self { hold: Arc::clone(hold), sent })
    }

    fn wait_until(&self) -> Option<Moment> {
        self.hold.wait_until(self.sent)
    }

    fn apply(&self, renewal: Renewal) {
        match renewal {
            Renewal::Renewed(grant) if grant.fencing == self.hold.grant.fencing => {
                self.hold.confirm_late(self.sent);
            }
            Renewal::Renewed(_) | Renewal::Lost => self.hold.end(HoldOutcome::Lost(Loss::NotYours)),
        }
    }
}

impl Drop for Overdue {
    fn drop(&mut self) {
        let waited = self.hold.now().since(self.sent.at());
        if let Some(cold) = &mut self.hold.state().cold {
            cold.overdue -= 1;
            if let Some(failing) = &mut cold.failing {
                failing.longest_wait = failing.longest_wait.max(waited);
            }
        }
        self.hold.changed.notify_waiters();
    }
}

impl Hold {
    /// Returns when to drop an overdue renewal, or `None` if its response can no longer help.
    fn wait_until(&self, sent: Sent) -> Option<Moment> {
        let engine = &self.bound.engine;
        let chosen = [self.renewals().timeout, engine.chosen_timeout()];
        let longest = chosen.into_iter().flatten().fold(LONGEST_WAIT, Duration::min);
        let (validity, is_over) = {
            let state = self.state();
            (state.validity, state.over.is_some())
        };
        if is_over
            || self.is_settled_since(sent.at())
            || !validity.is_extended_by(sent, engine.margins)
        {
            return None;
        }
        let stop_at = validity.stop_at(engine.margins);
        let last_part = stop_at.before(stop_at.since(validity.start(engine.margins)) / LAST_PART);
        // If the store is known to be this slow, no retry could do better.
        let expected = sent.at().after(engine.latency.of_renewals().saturating_mul(3) / 2);
        Some(last_part.max(expected).min(stop_at).min(sent.at().after(longest)))
    }

    /// Returns whether an overdue renewal has succeeded since a retry `began`.
    pub(super) fn is_settled_since(&self, began: Moment) -> bool {
        self.state().cold.as_ref().is_some_and(|cold| began < cold.settled_at)
    }

    /// Waits until it has.
    pub(super) async fn wait_until_settled(&self, began: Moment) {
        loop {
            let changed = self.changed.notified();
            if self.is_settled_since(began) {
                return;
            }
            changed.await;
        }
    }

    /// Waits until the lock has no overdue renewal.
    pub(super) async fn wait_for_overdue(&self) {
        loop {
            let changed = self.changed.notified();
            if !self.state().has_overdue() {
                return;
            }
            changed.await;
        }
    }
}
