//! Riding out a login that is rejected for a while, as during a password rotation.

use std::time::Duration;

use lock_core::Error;
use lock_core::clock::Moment;

/// How long a login may be rejected before the error is returned.
const TOLERANCE: Duration = Duration::from_mins(5);

/// Tracks the denials during one long-running call.
#[derive(Default)]
pub(crate) struct Denials {
    /// When the current run of denials began.
    since: Option<Moment>,
    has_failed_before: bool,
}

impl Denials {
    /// Records a failure, and returns whether it is a denial that should be retried.
    ///
    /// A denial of the call's first request is not, so that a wrong password is reported promptly.
    pub(crate) fn tolerates(&mut self, error: &Error, now: Moment) -> bool {
        let has_waited = error.effort().is_some_and(|effort| effort.attempts > 1);
        let is_first = !std::mem::replace(&mut self.has_failed_before, true) && !has_waited;
        if has_waited || !error.is_denied() {
            self.since = None;
        }
        error.is_denied() && !is_first && now.since(*self.since.get_or_insert(now)) < TOLERANCE
    }
}
