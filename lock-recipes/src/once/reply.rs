//! The result of a request whose response is stored.

use std::fmt;

use lock_core::Result;

use crate::outcome::Finished;

/// The result of [`OnceRequest::run`](crate::OnceRequest::run).
///
/// Most handlers only need [`into_result`](Self::into_result).
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use = "the request may have been rejected"]
pub enum Reply<T> {
    /// This call ran the work.
    #[non_exhaustive]
    Fresh {
        /// The response, and whether the success was recorded.
        finished: Finished<T>,
        /// Whether the response was stored for repeats of the request.
        stored: Result<()>,
    },
    /// An earlier call ran the work, and this is its response.
    Replayed(T),
    /// The work was not started, and there is no response.
    Rejected(Rejection),
}

impl<T> Reply<T> {
    /// Returns the response, whether it is fresh or replayed.
    ///
    /// A fresh response is returned even if it could not be recorded, because an error would invite
    /// the client to repeat work that has succeeded. That case is logged as a warning.
    ///
    /// # Errors
    ///
    /// Returns the reason if the request was rejected.
    pub fn into_result(self) -> Result<T, Rejection> {
        match self {
            Self::Fresh { finished, .. } => Ok(finished.output),
            Self::Replayed(response) => Ok(response),
            Self::Rejected(rejection) => Err(rejection),
        }
    }

    /// Returns `true` if the response comes from an earlier call.
    pub fn is_replayed(&self) -> bool {
        matches!(self, Self::Replayed(_))
    }
}

/// Why a request got no response. The `Display` text is suitable for sending to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Rejection {
    /// The idempotency key is missing, empty, malformed or too long.
    InvalidKey,
    /// An earlier request with this key is still running.
    InProgress,
    /// The key was used with a different payload.
    Mismatch,
    /// The work has succeeded and will not run again, but its response is not in the store.
    ///
    /// This happens if the work was run by [`Once::run`](crate::Once::run), if its response was too
    /// large or no longer deserializes, or if a crash or an outage kept it from being stored.
    ResponseUnavailable,
}

impl Rejection {
    /// Returns the HTTP status code to respond with.
    ///
    /// | rejection | status |
    /// |---|---|
    /// | [`InvalidKey`](Self::InvalidKey) | 400 |
    /// | [`InProgress`](Self::InProgress) | 409 |
    /// | [`ResponseUnavailable`](Self::ResponseUnavailable) | 410 |
    /// | [`Mismatch`](Self::Mismatch) | 422 |
    ///
    /// All but 410 come from the IETF draft for the `Idempotency-Key` header.
    pub const fn http_status(self) -> u16 {
        match self {
            Self::InvalidKey => 400,
            Self::InProgress => 409,
            Self::ResponseUnavailable => 410,
            Self::Mismatch => 422,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::InvalidKey => {
                "the idempotency key is missing or invalid; send one unique key, such as a UUID"
            }
            Self::InProgress => "a request with this idempotency key is in progress; retry later",
            Self::Mismatch => {
                "this idempotency key was used for a different request; use a new key for each one"
            }
            Self::ResponseUnavailable => {
                "this request has already been processed, but its response is unavailable; do not \
                 send it again with a new key"
            }
        })
    }
}

impl std::error::Error for Rejection {}
