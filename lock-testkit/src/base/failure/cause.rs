//! The common backend mistakes that a failure can point to.

use std::fmt;

/// The mistake that most likely explains a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    StaleRead,
    HiddenRetry,
    LostWrite,
    LateExpiry,
    EarlyDeletion,
    ClosedConnection,
    NoReconnect,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let advice = match self {
            Self::StaleRead => {
                "a stale read; request strongly consistent reads from the server that takes the \
                 writes, not from a replica or a cache"
            }
            Self::HiddenRetry => {
                "a hidden retry, in which the driver sent a write twice and returned the second \
                 response; turn its retries off, or declare them with \
                 `ProviderInfo::with_resending`"
            }
            Self::LostWrite => {
                "a write that was reported as successful but not stored; check that the condition \
                 and the write are atomic, and that errors are not mistaken for success"
            }
            Self::LateExpiry => {
                "leases that end later than declared; if the store rounds TTLs or expires leases \
                 late by design, say so with `ProviderInfo::with_ttl_granularity` and \
                 `ProviderInfo::with_expiry_delay`"
            }
            Self::EarlyDeletion => {
                "a record that the store removed too early; check that its expiry (on a register, \
                 `Write::keep`) has the right unit, is rounded up and is set by every write, and \
                 that a long one does not overflow, get capped or get read as a date"
            }
            Self::ClosedConnection => {
                "a connection that the store closed while it was idle; mark such errors with \
                 `Error::with_disconnected`, so that the request is resent"
            }
            Self::NoReconnect => {
                "a backend that does not reconnect, since every copy of the request was marked \
                 `with_disconnected`; open a new connection after such an error, and do not mark \
                 a failure to connect"
            }
        };
        write!(f, "likely cause: {advice}")
    }
}
