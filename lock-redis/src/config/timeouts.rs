//! Connection timeouts.

use std::time::Duration;

/// The driver's connect and response timeouts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) connect: Duration,
    pub(crate) response: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self { connect: Duration::from_secs(2), response: Duration::from_secs(5) }
    }
}

impl Timeouts {
    /// After a cluster slot has had no response for this long, the provider looks for a new master.
    #[cfg(feature = "cluster")]
    pub(crate) const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(1);

    /// How long to wait before retrying a subscription or client tracking that the server denied.
    pub(crate) const DENIED_BACKOFF: Duration = Duration::from_secs(60);
}
