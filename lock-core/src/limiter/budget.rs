//! How long one request may take.

use std::time::Duration;

/// The time that is left for a request. It starts as a timeout, from which waits are deducted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    timeout: Duration,
    limit: Duration,
}

impl Budget {
    #[inline]
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, limit: timeout }
    }

    /// Deducts time that the caller has already waited for a store or a key that was not
    /// responding. A tenth of the timeout remains, so that the request can still succeed.
    ///
    /// Several such waits overlap, so only the longest counts.
    #[inline]
    pub(crate) fn after_waiting(self, waited: Duration) -> Self {
        if waited.is_zero() {
            return self;
        }
        self.at_most(self.timeout.saturating_sub(waited).max(self.timeout / 10))
    }

    #[inline]
    pub(crate) fn at_most(self, limit: Duration) -> Self {
        Self { limit: self.limit.min(limit), ..self }
    }

    #[inline]
    pub(crate) fn limit(self) -> Duration {
        self.limit
    }
}
