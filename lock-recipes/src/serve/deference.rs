//! How a replica that has failed lets the others go first.
//!
//! A replica that has restarted remembers nothing, and may have another name. It therefore goes by
//! the record, and takes any attempt that failed before it began to be possibly its own.

use std::time::Duration;

use super::Server;
use super::operators::LISTEN_INTERVAL;
use crate::control::Request;
use crate::record::{Entry, Record, millis};

impl Server<'_> {
    /// Returns how long this replica waits with a retry of the current occurrence, beyond the
    /// backoff. The one that failed last goes last.
    pub(super) fn deference(&self, record: &Record) -> Duration {
        let Some(current) = &record.current else { return Duration::ZERO };
        let name = current.run.occurrence.as_deref().unwrap_or_default();
        let for_any = record.attempts_of(name).map(|run| self.deference_after(run)).max();
        for_any.unwrap_or_default().max(2 * self.deference_after(&current.run))
    }

    /// Returns how much longer than the backoff `at_least` blocks a retry of this replica's last
    /// attempt. Other replicas cannot retry before then, so that is when their head start begins.
    pub(super) fn spacing_beyond_backoff(&self, record: &Record) -> Duration {
        let beyond = || {
            let current = record.current.as_ref()?;
            let own = self.attempted.as_ref().filter(|own| own.is_same_attempt(&current.run))?;
            own.started?.saturating_add(millis(self.job.at_least)).checked_sub(current.retry_at?)
        };
        Duration::from_millis(beyond().unwrap_or(0))
    }

    /// Returns how much longer this replica leaves a request to the others.
    pub(super) fn request_deference(&self, request: &Request, record: &Record) -> Duration {
        let retried = record.attempts_of(&request.occurrence).next_back();
        let runs = retried.into_iter().chain(&record.last).chain(&self.attempted);
        let longest = runs.map(|run| self.deference_after(run)).max().unwrap_or_default();
        if longest.is_zero() {
            return Duration::ZERO;
        }
        // The others need time to notice both the request and that the job is free.
        let free_since = record.last.as_ref().and_then(|run| run.ended).unwrap_or(0);
        let waited = request.made().max(free_since).abs_diff(self.now().shared);
        (LISTEN_INTERVAL + longest).saturating_sub(Duration::from_millis(waited))
    }

    /// Returns the head start that the others get because of one attempt.
    fn deference_after(&self, run: &Entry) -> Duration {
        if self.attempted.as_ref().is_some_and(|own| own.is_same_attempt(run)) {
            self.plan.deference()
        } else if run.has_failed() && run.started <= Some(self.began()) {
            self.plan.deference() / 2
        } else {
            Duration::ZERO
        }
    }
}
