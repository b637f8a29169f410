//! Errors with which this workspace's stores report a partial success.
//!
//! Their kinds and effects are safe for any caller that does not recognize them.

use std::time::Duration;

use super::{Error, ErrorKind};

/// What a request has achieved, although it returned an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Partial {
    /// The store responded, but the operations of the batch must be sent again individually.
    Batch,
    /// The lease was renewed, but an earlier renewal may yet reset it to this TTL.
    Renewal(Duration),
    /// The attempt was not granted, but has shown that the key is full of readers.
    Readers,
}

/// Builds the error for a batch whose operations the client should send again individually.
pub fn incomplete_batch(message: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, message).edit(|inner| inner.partial = Some(Partial::Batch))
}

/// Builds the error for a renewal that took effect, but guarantees only this shorter TTL.
pub fn renewed_only_for(ttl: Duration) -> Error {
    let message = "an earlier renewal with a shorter TTL may still arrive, for up to a minute";
    let partial = Some(Partial::Renewal(ttl));
    Error::new(ErrorKind::Unavailable, message).edit(|inner| inner.partial = partial)
}

/// Marks the error with which a store rejects a reader, because the key has as many as it can have.
pub fn too_many_readers(error: Error) -> Error {
    error.edit(|inner| inner.partial = Some(Partial::Readers))
}

/// Returns whether an error is [marked](too_many_readers) as that of a key that is full of readers.
pub fn has_too_many_readers(error: &Error) -> bool {
    error.partial() == Some(Partial::Readers)
}

/// Returns whether an error reports a partial success.
pub fn is_partial(error: &Error) -> bool {
    error.partial().is_some()
}

impl Error {
    pub(crate) fn partial(&self) -> Option<Partial> {
        self.0.partial
    }

    /// Returns whether the store has failed to respond.
    pub(crate) fn is_outage(&self) -> bool {
        self.is_unavailable() && self.partial().is_none()
    }
}
