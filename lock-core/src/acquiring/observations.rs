//! What an acquisition has learned about its key, and the error built from that.

use std::time::Duration;

use super::timing::Timing;
use crate::backend::Busy;
use crate::clock::Moment;
use crate::error::{Error, ErrorKind};

/// The findings of an acquisition's attempts, and of the other waiters in its queue.
#[derive(Default)]
pub(super) struct Observations {
    /// Another owner was seen holding the key, or competing for it.
    pub(super) held: bool,
    /// What a local queue knew as `was_held` when this acquisition left it to change its owner.
    pub(super) was_held: bool,
    /// The last "held" response to this acquisition's own attempts, and when it arrived.
    holder: Option<(Moment, Busy)>,
    /// When the current foreign holder was first seen, or `None` if the holder is not foreign.
    foreign_since: Option<Moment>,
    /// The error from the last attempt, if it is worth reporting.
    failure: Option<Error>,
    /// When the first failure since the last response occurred.
    pub(super) failing_since: Option<Moment>,
}

impl Observations {
    /// Returns how long the other holder's lease had left at the last attempt.
    pub(super) fn remaining(&self) -> Option<Duration> {
        self.holder.filter(|_| self.failing_since.is_none())?.1.remaining
    }

    /// Returns whether the last response came from a server that may have lost the key's holder.
    pub(super) fn is_after_restart(&self) -> bool {
        self.holder.is_some_and(|(_, busy)| busy.restarted)
    }

    /// Returns whether the last attempt failed with an error worth reporting.
    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns how long the foreign holder is known to have held the key.
    pub(super) fn foreign_for(&self, now: Moment) -> Duration {
        self.foreign_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Records a response saying that the key is held.
    pub(super) fn record_holder(&mut self, busy: Busy, now: Moment) {
        let ends = |at: Moment, busy: Busy| busy.remaining.map(|left| at.after(left));
        // A later expiry than before is taken to mean a different holder.
        let same = self.holder.is_some_and(|(at, before)| {
            let slack = Duration::from_millis(5);
            before.foreign && ends(now, busy) <= ends(at, before).map(|end| end.after(slack))
        });
        if !(busy.foreign && same) {
            self.foreign_since = busy.foreign.then_some(now);
        }

        self.holder = Some((now, busy));
        self.held = true;
        self.failure = None;
        self.failing_since = None;
    }

    /// Records that an attempt ran out of time while the backend was competing with other owners.
    pub(super) fn record_rival(&mut self) {
        self.held = true;
        self.failing_since = None;
    }

    /// Records a backend failure and returns when the failures began.
    pub(super) fn record_failure(
        &mut self,
        failure: Error,
        timing: &Timing,
        now: Moment,
    ) -> Moment {
        let since = *self.failing_since.get_or_insert(now);

        // An outage is never reported as contention (guarantee W3), but one attempt that was cut
        // short by the deadline is not evidence of an outage.
        let is_first_failure = since == now;
        let is_excused = self.held && is_first_failure && timing.cut_short_after().is_some();
        self.failure = (!is_excused).then_some(failure);
        since
    }

    /// Builds the acquisition's final error, claiming no more than is known. `ours` means that this
    /// client holds the key itself.
    pub(super) fn error(
        &self,
        kind: ErrorKind,
        why: &str,
        timing: &Timing,
        now: Moment,
        ours: bool,
    ) -> Error {
        if let Some(failure) = &self.failure {
            return failure.clone();
        }

        let busy = self.holder.map(|(_, busy)| busy);
        let foreign = busy.is_some_and(|busy| busy.foreign);
        let endless = busy.is_some_and(|busy| busy.foreign && busy.remaining.is_none());
        let expiry = if endless { ", without an expiry" } else { "" };

        let message = match (timing.cut_short_after(), self.holder) {
            _ if self.is_after_restart() => format!(
                "the server has restarted and may have forgotten the lock's holder, so the lock \
                 counts as held until that lease must have ended{why}"
            ),
            (Some(limit), Some((at, _))) => {
                let found =
                    if foreign { "another library had taken" } else { "another owner held" };
                let ago = now.since(at);
                format!(
                    "the last attempt got no response within {limit:.1?}; {ago:.1?} ago: {found} \
                     the lock{expiry}{why}"
                )
            }
            (Some(limit), None) => format!(
                "the attempt got no response within {limit:.1?}; others are also competing \
                 for the lock{why}"
            ),
            (None, _) => {
                let found =
                    if foreign { "another library has taken" } else { "another owner holds" };
                format!("{found} the lock{expiry}{why}")
            }
        };

        let ours =
            if ours { "; this client holds it itself (locks are not re-entrant)" } else { "" };
        Error::new(kind, message + ours).with_remaining(self.remaining())
    }
}
