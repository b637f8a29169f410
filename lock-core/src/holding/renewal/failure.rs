//! Recording and reporting renewals that fail.

use std::time::Duration;

use super::limits;
use crate::clock::Moment;
use crate::error::{Error, Operation};
use crate::holding::hold::Hold;
use crate::loss::{AtRisk, Loss};
use crate::observe::{EventKind, HoldOutcome};

/// A renewal that takes this long to fail may have run into one of the backend's own timeouts.
const SLOW_FAILURE: Duration = Duration::from_millis(500);

/// Reports the failure of the renewal that `began` at this time, and returns its caller's error.
///
/// A failure leaves the outcome unknown and does not lose the lock (guarantee G3), unless it
/// reaches the caller's limit.
pub(super) fn record(hold: &Hold, mut error: Error, began: Moment) -> Error {
    let is_timeout = error.is_request_timeout();
    if is_timeout && limits::has_too_short_ttl(hold) {
        error = error.prefixed(format_args!("{}", limits::describe_short_ttl(hold)));
    }
    let cause = hold.bound.explain(error, Operation::Renew);

    let now = hold.now();
    let mut state = hold.state();
    if state.over.is_some() {
        drop(state);
        return hold.lost_error(); // released while the renewal was in flight
    }

    let renewal = state.renewal_mut();
    renewal.failures = renewal.failures.saturating_add(1);
    let failing = renewal.failing.get_or_insert_with(|| Failing::new(began, &cause));
    failing.add(&cause, now.since(began), is_timeout);

    let failures = failing.risk.failures;
    if renewal.settings.max_failures.is_some_and(|max| failures >= max.get()) {
        let cause = failing.cause(now);
        drop(state);
        hold.stop_if_due(); // the maximum hold time may be what cut the renewal short
        hold.end(HoldOutcome::Lost(Loss::GaveUp { failures, cause }));
        return hold.lost_error();
    }
    drop(state);

    hold.changed.notify_waiters();
    hold.bound.report(EventKind::AtRisk { failures, cause: cause.clone() });
    cause
}

/// A series of failed renewals.
#[derive(Debug)]
pub(super) struct Failing {
    risk: AtRisk,
    /// When the first of them began.
    since: Moment,
    longest_wait: Duration,
    /// The last error, except for timeouts of the last retries, which are misleadingly short.
    telling: Error,
    leaves_home: bool,
}

impl Failing {
    fn new(since: Moment, cause: &Error) -> Self {
        let risk = AtRisk { failures: 0, cause: cause.clone() };
        Self {
            risk,
            since,
            longest_wait: Duration::ZERO,
            telling: cause.clone(),
            leaves_home: false,
        }
    }

    fn add(&mut self, cause: &Error, waited: Duration, is_timeout: bool) {
        let failures = self.risk.failures.saturating_add(1);
        self.risk = AtRisk { failures, cause: cause.clone() };

        if !is_timeout || waited >= self.longest_wait {
            self.telling = cause.clone();
        }
        self.record_wait(waited);

        let has_hung = is_timeout || waited >= SLOW_FAILURE && !cause.is_disconnected();
        self.leaves_home = has_hung && !self.leaves_home;
    }

    /// Returns whether it is the background runtime's [turn](super::home) to send the retry.
    pub(super) fn leaves_home(&self) -> bool {
        self.leaves_home
    }

    /// Records how long one of the renewals was awaited.
    pub(super) fn record_wait(&mut self, waited: Duration) {
        self.longest_wait = self.longest_wait.max(waited);
    }

    pub(super) fn risk(&self) -> &AtRisk {
        &self.risk
    }

    /// Returns why the renewals failed, with a summary of the series.
    pub(super) fn cause(&self, now: Moment) -> Error {
        let Self { risk: AtRisk { failures, .. }, since, longest_wait, telling: cause, .. } = self;
        if *failures == 1 {
            return cause.clone();
        }

        let time = now.since(*since);
        cause.clone().prefixed(format_args!(
            "{failures} renewals failed in {time:.1?}, and the longest wait was \
             {longest_wait:.1?}; the cause"
        ))
    }
}
