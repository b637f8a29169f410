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
    /// A cluster node that has not responded for this long is treated as frozen or partitioned,
    /// because the driver has given up on the request by then.
    #[cfg(feature = "cluster")]
    pub(crate) const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(1);

    /// How long to wait before retrying a subscription or client tracking that the server denied.
    pub(crate) const DENIED_BACKOFF: Duration = Duration::from_secs(60);
}
