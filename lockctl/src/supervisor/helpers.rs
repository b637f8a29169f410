//! The wait for the background processes that a successful command has left in its session.
//!
//! They may still be doing the command's work, as the compressor in `tee >(xz > out.xz)` is. The
//! run has succeeded only if they end by themselves.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep_until};

use crate::end::{self, Failure};
use crate::guardian::Guardian;
use crate::{say, signals};

/// When to say which processes are being waited for.
const NOTICE_AFTER: Duration = Duration::from_secs(3);

/// The longest wait. A process that was merely forgotten would otherwise keep the lock for ever.
const MAX_WAIT: Duration = Duration::from_mins(10);

const ADVICE: &str = "have the command stop them, pass `--kill-leftovers` to end them, or pass \
    `--close` to leave them running";

pub(super) struct HelperWait {
    began: Instant,
    has_noticed: bool,
    /// The signals that had not arrived when the wait began.
    unseen: Vec<Signal>,
}

impl HelperWait {
    pub(super) fn begin() -> Self {
        let unseen = signals::STOP.into_iter().filter(|one| !signals::was_received(*one)).collect();
        Self { began: Instant::now(), has_noticed: false, unseen }
    }

    /// Waits until it is time to call [`advance`](Self::advance).
    pub(super) async fn due(wait: Option<&Self>) {
        let Some(Self { began, has_noticed, .. }) = wait else {
            return std::future::pending().await;
        };
        sleep_until(*began + if *has_noticed { MAX_WAIT } else { NOTICE_AFTER }).await;
    }

    /// Names the processes the first time, and returns the run's failure the second time.
    pub(super) fn advance(&mut self, guardian: &Guardian) -> Option<Failure> {
        if std::mem::replace(&mut self.has_noticed, true) {
            return Some(outlasted(guardian, &format!("after {}", say::brief(MAX_WAIT))));
        }
        let names = guardian.describe_session();
        say::note_later(&format!(
            "warning: keeping the lock for processes that the command left running ({names}); if \
             they are not part of its work, {ADVICE}"
        ));
        None
    }

    /// Returns a stop signal that has arrived during the wait. The processes may have died of it
    /// before it was forwarded.
    pub(super) fn missed_signal(&self) -> Option<Signal> {
        self.unseen.iter().copied().find(|signal| signals::was_received(*signal))
    }
}

/// Returns the failure of a run whose wait has reached a limit.
///
/// The run is not done, since the processes may have been part of the work. Nor is it worth
/// repeating, since that would leave the same ones.
pub(super) fn outlasted(guardian: &Guardian, when: &str) -> Failure {
    let names = guardian.describe_session();
    let message = format!("ended the command's background processes ({names}) {when}; {ADVICE}");
    Failure { is_final: true, ..Failure::new(end::LOST, message) }
}

/// Returns the failure of a run whose wait a signal has ended.
pub(super) fn stopped_by(signal: Signal) -> Failure {
    let message = "stopped before the command's background processes had finished";
    Failure::new(signals::exit_code(signal.as_raw()), message)
}
