//! How often a store may be polled, and how long its requests may take.

use std::time::Duration;

use super::provider_info::ProviderInfo;

/// The shortest interval between [early polls](ProviderInfo::with_early_polls).
const FIRST_POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, Default)]
pub(super) struct Polling {
    poll_interval: Duration,
    has_early_polls: bool,
    request_timeout: Option<Duration>,
    has_allowances: bool,
    write_interval: Duration,
}

impl ProviderInfo {
    /// Sets the shortest interval at which a held key is polled, for a store whose requests are
    /// expensive. The default is zero.
    ///
    /// It is added to each delay of the default retry strategy, and is the minimum for polling
    /// another library's lock and for the default interval of an election's followers. Waiters
    /// still try at once on a hint, when the holder's lease expires, and at their deadline. Failed
    /// requests and an application's own strategy are not slowed down.
    #[must_use]
    pub fn with_poll_interval(mut self, interval: Duration) -> Self {
        self.polling.poll_interval = interval;
        self
    }

    /// Returns the shortest interval at which a held key is polled.
    pub fn poll_interval(&self) -> Duration {
        self.polling.poll_interval
    }

    /// Lets waiters that get no hints poll more often at first, so that a lock that is held briefly
    /// changes hands quickly.
    ///
    /// DynamoDB and the object stores need this, because they cannot announce a release, and poll
    /// slowly since every request is billed. This is not public API.
    #[doc(hidden)]
    #[must_use]
    pub fn with_early_polls(mut self) -> Self {
        self.polling.has_early_polls = true;
        self
    }

    /// Returns the poll interval for a key that has been found held for `elapsed`.
    ///
    /// This differs from `poll_interval` only for DynamoDB and the object stores, which set
    /// `with_early_polls`. `lock-register` needs it to poll on behalf of their queued waiters.
    #[doc(hidden)]
    pub fn poll_interval_after(&self, elapsed: Duration) -> Duration {
        match self.polling.has_early_polls {
            true => (elapsed / 8).max(FIRST_POLL).min(self.polling.poll_interval),
            false => self.polling.poll_interval,
        }
    }

    /// Sets the default [request timeout](crate::ClientBuilder::request_timeout) of the provider's
    /// clients, for a store that may need longer than two seconds.
    #[must_use]
    pub fn with_request_timeout(mut self, timeout: Duration) -> Self {
        self.polling.request_timeout = Some(timeout).filter(|timeout| !timeout.is_zero());
        self
    }

    /// Returns the default request timeout of the provider's clients, if it sets one.
    pub fn request_timeout(&self) -> Option<Duration> {
        self.polling.request_timeout
    }

    /// Gives each request an [`Allowance`](crate::__transport::Allowance), which costs an
    /// allocation.
    ///
    /// Kubernetes, DynamoDB and the object stores need it to know whether there is time to repeat a
    /// failed HTTP request within its timeout.
    #[doc(hidden)]
    #[must_use]
    pub fn with_allowances(mut self) -> Self {
        self.polling.has_allowances = true;
        self
    }

    pub(crate) fn has_allowances(&self) -> bool {
        self.polling.has_allowances
    }

    /// Declares how long the store needs between two writes of one key, so that the client can warn
    /// of a TTL that is too short to renew.
    ///
    /// `lock-object-store` sets this for Google Cloud Storage and R2, which allow one write per
    /// second to an object.
    #[doc(hidden)]
    #[must_use]
    pub fn with_write_interval(mut self, interval: Duration) -> Self {
        self.polling.write_interval = interval;
        self
    }

    pub(crate) fn write_interval(&self) -> Duration {
        self.polling.write_interval
    }
}
