//! Watches every request of a case for safety violations: two holders, a fencing token that goes
//! backwards, a release by a non-owner, or a lease that vanishes before it can have expired.
//!
//! A failed assertion alone does not say whether the store was wrong or the machine was slow. The
//! monitor can tell, because it knows when each request was sent and when its response arrived.

mod ledger;
mod monitored;
mod vacancy;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lock_core::backend::{Claim, Release};
use lock_core::clock::{Clock, Moment};
use lock_core::{LockKey, Result};

use crate::base::failure::Cause;
use ledger::{Ledger, Op, Reply, Sent};
pub(crate) use monitored::Monitored;

/// The set of keys that a provider works on.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Namespace {
    Main,
    Neighbour,
}

/// A change to the store that bypasses the owners of its locks.
#[derive(Clone, PartialEq)]
pub(crate) enum Disturbance {
    /// The leases on a key may end.
    Expire(LockKey),
    /// Everything stored for a key may be replaced.
    Replace(LockKey),
    LoseData,
}

/// The record of one run of a case.
pub(crate) struct Monitor {
    clock: Arc<dyn Clock>,
    started: Moment,
    /// How long after its TTL a lease may expire.
    lateness: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    ledgers: HashMap<(Namespace, LockKey), Ledger>,
    in_progress: Vec<Disturbance>,
    violation: Option<String>,
    /// The likely cause of the violation or, until there is one, of a wrong latest response.
    cause: Option<Cause>,
    /// Whether a request failed, was dropped, or waited for a signal. Each involves a timeout.
    timeouts_involved: bool,
    slowest_request: Duration,
}

impl Monitor {
    pub(crate) fn new(clock: Arc<dyn Clock>, lateness: Duration) -> Arc<Self> {
        Arc::new(Self { started: clock.now(), clock, lateness, state: Mutex::default() })
    }

    /// Returns the first violation.
    pub(crate) fn violation(&self) -> Option<String> {
        self.state().violation.clone()
    }

    pub(crate) fn likely_cause(&self) -> Option<Cause> {
        self.state().cause
    }

    /// Records a violation that the case detected itself, unless an expired lease could explain it.
    pub(crate) fn report(&self, violation: &str) {
        let mut state = self.state();
        if !self.could_have_expired(&state) {
            state.violation.get_or_insert_with(|| format!("{violation} (safety violation)"));
        }
    }

    /// Returns whether a delay could have changed any response so far.
    pub(crate) fn is_sensitive_to_delays(&self) -> bool {
        let state = self.state();
        let outlasted_tombstones = self.clock.now().since(self.started) >= Release::TOMBSTONE;
        state.timeouts_involved || outlasted_tombstones || self.could_have_expired(&state)
    }

    /// Returns the longest time for which a request was in flight.
    pub(crate) fn slowest_request(&self) -> Duration {
        self.state().slowest_request
    }

    /// Runs an action that disturbs the store. If it is cancelled, the disturbance never ends.
    pub(crate) async fn during<T>(&self, what: Disturbance, action: impl Future<Output = T>) -> T {
        self.state().in_progress.push(what.clone());
        self.disturb(&what);
        let output = action.await;
        self.disturb(&what);
        let mut state = self.state();
        let at = state.in_progress.iter().position(|one| *one == what);
        state.in_progress.swap_remove(at.expect("it was added above"));
        output
    }

    fn disturb(&self, what: &Disturbance) {
        let mut state = self.state();
        for ((_, key), ledger) in &mut state.ledgers {
            self.apply(what, key, ledger);
        }
    }

    fn apply(&self, what: &Disturbance, key: &LockKey, ledger: &mut Ledger) {
        match what {
            Disturbance::Expire(one) if one == key => {}
            Disturbance::Replace(one) if one == key => ledger.forget_tokens(),
            Disturbance::LoseData => ledger.lose_data(),
            Disturbance::Expire(_) | Disturbance::Replace(_) => return,
        }
        ledger.disturb(self.clock.now());
    }

    /// Records that a request is about to be sent.
    fn send(&self, namespace: Namespace, claim: &Claim, op: Op) -> InFlight<'_> {
        let key = (namespace, claim.key().clone());
        let state = &mut *self.state();
        state.timeouts_involved |= op == Op::Enqueue;
        let ledger = state.ledgers.entry(key.clone()).or_default();
        let sent = ledger.send(claim, op, self.clock.now());
        state.in_progress.iter().for_each(|what| self.apply(what, claim.key(), ledger));
        InFlight { timer: self.start_timer(), key, sent, reply: Reply::None }
    }

    /// Times a request that says nothing about who holds a key.
    async fn timed<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let mut timer = self.start_timer();
        let response = request.await;
        timer.has_response = response.is_ok();
        response
    }

    fn start_timer(&self) -> Timer<'_> {
        Timer { monitor: self, started: self.clock.now(), has_response: false }
    }

    fn record_raise(&self, namespace: Namespace, key: &LockKey) {
        self.state().ledgers.entry((namespace, key.clone())).or_default().record_raise();
    }

    fn record_subscription(&self) {
        self.state().timeouts_involved = true;
    }

    fn could_have_expired(&self, state: &State) -> bool {
        let now = self.clock.now();
        state.ledgers.values().any(|ledger| ledger.could_have_expired(now))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Records on drop how long a request took and whether it got a response.
struct Timer<'a> {
    monitor: &'a Monitor,
    started: Moment,
    has_response: bool,
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        let took = self.monitor.clock.now().since(self.started);
        let mut state = self.monitor.state();
        state.slowest_request = state.slowest_request.max(took);
        state.timeouts_involved |= !self.has_response;
    }
}

/// A request that has been sent. Dropping it records the reply, or the lack of one.
struct InFlight<'a> {
    timer: Timer<'a>,
    key: (Namespace, LockKey),
    sent: Sent,
    reply: Reply,
}

impl InFlight<'_> {
    fn finish(mut self, reply: Reply) {
        self.reply = reply;
        self.timer.has_response = true;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let monitor = self.timer.monitor;
        let state = &mut *monitor.state();
        let Some(ledger) = state.ledgers.get_mut(&self.key) else { return };
        let now = monitor.clock.now();
        let cause = ledger.suspect(&self.sent, self.reply, now, monitor.lateness);
        let broken = ledger.receive(&self.sent, self.reply, now).err();
        if state.violation.is_none() {
            let key = &self.key.1;
            state.violation = broken.map(|rule| format!("{rule} (safety violation on `{key}`)"));
            state.cause = cause;
        }
    }
}
