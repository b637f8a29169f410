//! A held lock and its deadline.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::sync::Notify;

use super::renewal::RenewalQueues;
use super::settlement::Settlement;
use super::state::{ColdState, HoldSettings, HoldState};
use super::validity::Validity;
use crate::clock::Moment;
use crate::engine::wait_queue::Received;
use crate::engine::{Bound, Engine};
use crate::error::{Error, ErrorKind};
use crate::loss::AtRisk;
use crate::mutex;
use crate::observe::{EventKind, HoldOutcome, Watched};
use crate::value::{FencingToken, Ttl};

/// A held lock, shared by its guard, its leases and its renewal tasks.
///
/// All mutable state is behind one mutex. A hold that has ended never becomes live again.
pub(crate) struct Hold {
    pub(crate) bound: Bound,
    pub(crate) fencing: Option<FencingToken>,
    pub(crate) seat: Option<u32>,
    /// The time just before the acquire request was sent.
    pub(super) since: Moment,
    pub(super) renewal_queues: Arc<RenewalQueues>,
    pub(super) state: Mutex<HoldState>,
    /// Notified when the deadline, the risk or `over` changes, and when `busy` is cleared.
    pub(super) changed: Notify,
}

/// How a hold got its lease.
#[derive(Clone, Copy)]
pub(crate) enum Obtained {
    Acquired {
        /// A late copy of an acquire request may still take effect.
        stray: bool,
        /// An exclusive claim was granted on its first attempt.
        is_uncontended: bool,
    },
    /// It was resumed, or redeemed from a ticket.
    TakenOver,
}

impl Hold {
    /// Creates a hold from a grant.
    pub(crate) fn new(
        bound: Bound,
        received: Received,
        settings: &HoldSettings,
        obtained: Obtained,
    ) -> Self {
        let Received { grant, sent, waited_until, chain } = received;
        let HoldSettings { renewal_queues, max_hold, renewals } = settings;
        let validity = Validity::granted(sent, bound.claim.ttl(), bound.engine.margins);
        // Counted from now, so that a grant that was long on its way is not lost on arrival.
        let hold_until = max_hold.map(|limit| bound.engine.clock.now().after(limit));
        let mut cold = ColdState::new(hold_until, *renewals);
        if waited_until.is_some() {
            cold.get_or_insert_default().waited_until = waited_until;
        }
        if chain.since != Moment::NEVER {
            let cold = cold.get_or_insert_default();
            cold.unbroken_since = Some(chain.since);
            cold.cutoff = Some(chain.cutoff);
        }

        let may_batch =
            matches!(obtained, Obtained::Acquired { stray: false, is_uncontended: true });
        Self {
            bound,
            fencing: grant.fencing,
            seat: grant.seat,
            since: sent,
            renewal_queues: Arc::clone(renewal_queues),
            state: Mutex::new(HoldState {
                validity,
                stray: matches!(obtained, Obtained::Acquired { stray: true, .. }),
                bypasses: chain.bypasses,
                busy: false,
                starting: 0,
                auto_renewing: false,
                renewal_started: false,
                resumed: matches!(obtained, Obtained::TakenOver),
                cold,
                over: None,
                counted: false,
                reported_lost: false,
                settlement: Settlement::new(may_batch),
            }),
            changed: Notify::new(),
        }
    }

    #[inline]
    pub(super) fn state(&self) -> MutexGuard<'_, HoldState> {
        mutex::lock(&self.state)
    }

    pub(crate) fn now(&self) -> Moment {
        self.bound.engine.clock.now()
    }

    /// Returns the time until which the lock is guaranteed, unless the hold has ended (guarantee
    /// G1).
    pub(crate) fn deadline(&self) -> Moment {
        self.state().deadline()
    }

    /// Returns whether the lock was resumed, or redeemed from a ticket.
    pub(crate) fn is_resumed(&self) -> bool {
        self.state().resumed
    }

    /// Returns the time just before the acquire request was sent.
    pub(crate) fn since(&self) -> Moment {
        self.since
    }

    /// Returns the TTL of the last confirmed grant or renewal.
    pub(crate) fn ttl(&self) -> Ttl {
        self.state().validity.ttl()
    }

    /// Returns how much longer the lock is guaranteed to be held, or zero if the hold has ended.
    pub(crate) fn left(&self) -> Duration {
        let state = self.state();
        match state.over {
            None => state.deadline().since(self.now()),
            Some(_) => Duration::ZERO,
        }
    }

    /// Returns the stop time: the point shortly before the deadline at which the lock is declared
    /// lost (guarantee G2).
    pub(crate) fn stop_at(&self) -> Moment {
        let state = self.state();
        state.validity.stop_at(self.bound.engine.margins).min(state.hold_until())
    }

    /// Returns how the hold ended, if it has.
    pub(crate) fn over(&self) -> Option<HoldOutcome> {
        self.state().over.clone()
    }

    /// Counts the hold and reports its start. If there is an observer, its thread also watches for
    /// the lease to expire, in case no task is doing so.
    pub(crate) fn begin(self: &Arc<Self>) {
        let Engine { source, own, reporter, .. } = &*self.bound.engine;
        source.counters.begin_hold();
        own.begin_hold(self.bound.key());

        let mut state = self.state();
        state.counted = true;
        let resumed = state.resumed;
        drop(state);

        let fencing = self.fencing;
        self.bound.report(EventKind::HoldStarted { fencing, resumed });
        if reporter.is_observed() {
            let hold: Weak<Self> = Arc::downgrade(self);
            reporter.watch(hold);
        }
    }

    /// Ends the hold if its stop time has passed. Timers can fire late, so every task that wakes up
    /// calls this to check the clock.
    pub(crate) fn stop_if_due(&self) {
        let now = self.now();
        if now >= self.stop_at() {
            let loss = self.state().loss_by_time(now);
            self.end(HoldOutcome::Lost(loss));
        }
    }

    /// Waits until `check` returns something. It is called again whenever the hold changes.
    pub(super) async fn wait_for<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = check() {
                return result;
            }
            changed.await;
        }
    }

    /// Returns whether a renewal with a shorter TTL may yet take effect.
    pub(crate) fn may_be_shortened(&self) -> bool {
        self.state().validity.may_be_shortened()
    }

    /// Waits for the hold to end, ending it at its stop time if nothing else does.
    pub(crate) async fn wait_for_end(&self) -> HoldOutcome {
        loop {
            let changed = self.changed.notified();
            self.stop_if_due();
            if let Some(over) = self.over() {
                return over;
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = self.bound.engine.clock.sleep_until(self.stop_at()) => {}
            }
        }
    }

    /// Waits for a renewal failure beyond the `reported` ones.
    ///
    /// Returns it along with the total number of failures, or `None` if the hold ends first.
    pub(crate) async fn wait_for_risk(&self, reported: u64) -> Option<(AtRisk, u64)> {
        loop {
            let changed = self.changed.notified();
            self.stop_if_due();
            if self.over().is_some() {
                return None;
            }

            {
                let state = self.state();
                let failures = state.renewal().total_failures();
                if let Some(risk) = state.renewal().at_risk()
                    && failures > reported
                {
                    return Some((risk.clone(), failures));
                }
            }

            tokio::select! {
                biased;
                () = changed => {}
                () = self.bound.engine.clock.sleep_until(self.stop_at()) => {}
            }
        }
    }

    /// Builds the error returned when the hold has ended or has too little time left.
    pub(crate) fn lost_error(&self) -> Error {
        let (message, cause) = match self.over() {
            Some(HoldOutcome::Lost(loss)) => (loss.to_string(), loss.cause().cloned()),
            Some(HoldOutcome::GivenBack) => ("the holder has released the lock".into(), None),
            Some(HoldOutcome::Detached) => {
                ("the holder has detached or passed on the lock".into(), None)
            }
            Some(HoldOutcome::Forgotten) => ("the holder has left the lock to expire".into(), None),
            None => ("the lease has less time left than required".into(), None),
        };

        let mut error = Error::new(ErrorKind::Lost, message);
        if let Some(cause) = cause {
            error = error.with_source(cause);
        }
        self.bound.add_lock_context(error)
    }
}

impl Watched for Hold {
    /// Only reports the loss, because having an observer must not change the result of a release.
    fn report_if_over(&self) -> bool {
        let _clock = self.bound.runtime.enter(); // a paused clock is specific to its runtime
        let now = self.now();
        let deadline = self.deadline();
        let is_over = self.over().is_some();
        if !is_over && now >= deadline {
            let loss = self.state().loss_by_time(now);
            self.report_end(HoldOutcome::Lost(loss));
        }
        is_over || now >= deadline
    }
}

impl fmt::Debug for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let claim = &self.bound.claim;
        f.debug_struct("Lease")
            .field("key", claim.key())
            .field("owner", claim.owner_token())
            .field("fencing_token", &self.fencing)
            .field("provider", &self.bound.engine.provider.info().name())
            .field("left", &self.left())
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, target_pointer_width = "64"))]
mod tests {
    use super::*;

    /// A client may hold ten thousand locks at once.
    #[test]
    fn a_hold_takes_no_more_than_272_bytes() {
        assert!(size_of::<Hold>() <= 272, "{} bytes", size_of::<Hold>());
    }
}
