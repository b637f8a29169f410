//! Classifying the errors of etcd and of the connection to it.

use std::error::Error as StdError;
use std::fmt;

use lock_core::backend::Effect;
use lock_core::connection::wrong_protocol;
use lock_core::{Error, ErrorKind};

/// A gRPC status other than OK.
#[derive(Debug)]
pub(super) struct Status {
    pub(super) code: u32,
    pub(super) message: String,
}

const INVALID_ARGUMENT: u32 = 3;
const UNIMPLEMENTED: u32 = 12;
const UNAVAILABLE: u32 = 14;

/// The responses that the client tells apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    StaleToken,
    NoUser,
    WrongPassword,
    AuthDisabled,
    PermissionDenied,
    NoSpace,
    NoLease,
    NoLeader,
    Compacted,
    /// The leader gave up on a lease request after waiting a second for earlier writes.
    Backlog,
    /// The member cannot serve the request, though another one might.
    MemberFailed,
    Other,
}

/// etcd uses one status code for unrelated errors, so its own clients also go by the message.
const MESSAGES: [(&str, Reason); 14] = [
    ("invalid auth token", Reason::StaleToken),
    ("revision of auth store is old", Reason::StaleToken),
    ("revision in header is old", Reason::StaleToken),
    ("user name is empty", Reason::NoUser),
    ("authentication failed", Reason::WrongPassword),
    ("authentication is not enabled", Reason::AuthDisabled),
    ("permission denied", Reason::PermissionDenied),
    ("database space exceeded", Reason::NoSpace),
    ("lease not found", Reason::NoLease),
    ("no leader", Reason::NoLeader),
    ("not supported for learner", Reason::MemberFailed),
    // The member has a backlog, or has applied nothing since it caught up from a snapshot.
    ("too many requests", Reason::MemberFailed),
    ("waiting for the applied index", Reason::Backlog),
    ("has been compacted", Reason::Compacted),
];

impl Reason {
    /// Returns why etcd rejected a request, or `None` if the error is not a response from etcd.
    pub(crate) fn of(error: &Error) -> Option<Self> {
        error.source()?.downcast_ref().map(Status::reason)
    }
}

impl Status {
    fn reason(&self) -> Reason {
        match MESSAGES.iter().find(|(text, _)| self.message.contains(text)) {
            Some((_, reason)) => *reason,
            None if self.code == UNAVAILABLE => Reason::MemberFailed,
            None => Reason::Other,
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let denied = |message| Self::new(ErrorKind::Denied, message);
        let unavailable = |message| Self::new(ErrorKind::Unavailable, message);
        let rejected = |message| unavailable(message).with_effect(Effect::NotApplied);

        let error = match (status.reason(), status.code) {
            (Reason::StaleToken, _) => rejected("etcd no longer accepts the auth token"),
            (Reason::NoUser, _) => denied(
                "etcd requires a login; set a user and password, or a client certificate whose \
                 common name is the user",
            ),
            (Reason::WrongPassword, _) => denied("etcd rejected the user name or password"),
            (Reason::PermissionDenied, _) => denied(
                "the user lacks permission; grant its role `readwrite` on all keys that start \
                 with the `prefix`",
            ),
            // The write that exceeds the quota is applied, and reported as failed all the same.
            (Reason::NoSpace, _) => unavailable(
                "etcd's storage quota is full; compact and defragment the cluster, then run \
                 `etcdctl alarm disarm`",
            ),
            (Reason::NoLease, _) => rejected("the lease expired before etcd received the write"),
            (Reason::NoLeader, _) => rejected(
                "the etcd member has no leader; check that a majority of the cluster is running",
            ),
            (Reason::Other, UNIMPLEMENTED) => wrong_protocol("etcd v3"),
            (Reason::Other, INVALID_ARGUMENT) => Self::misconfigured(
                "etcd rejected the request; keep `--max-txn-ops` and `--max-request-bytes` at \
                 their defaults or higher",
            ),
            _ => unavailable("etcd could not serve the request"),
        };

        error.with_source(status)
    }
}

/// Returns the error for a request whose connection or stream has ended.
pub(super) fn broken(cause: impl Into<Box<dyn StdError + Send + Sync>>) -> Error {
    let error = Error::new(ErrorKind::Unavailable, "the connection to etcd was closed");
    error.with_disconnected(true).with_source(cause)
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl StdError for Status {}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers W3.
    #[test]
    fn classifies_server_errors() {
        use Effect::{NotApplied, Unknown};
        use ErrorKind::{Denied, Misconfigured, Unavailable};

        for (code, message, kind, effect) in [
            (
                3,
                "etcdserver: authentication failed, invalid user ID or password",
                Denied,
                NotApplied,
            ),
            (3, "etcdserver: revision of auth store is old", Unavailable, NotApplied),
            (3, "etcdserver: too many operations in txn request", Misconfigured, NotApplied),
            (7, "etcdserver: permission denied", Denied, NotApplied),
            (8, "etcdserver: mvcc: database space exceeded", Unavailable, Unknown),
            (8, "etcdserver: too many requests", Unavailable, Unknown),
            (12, "unknown service etcdserverpb.KV", Misconfigured, NotApplied),
            (14, "etcdserver: no leader", Unavailable, NotApplied),
            (14, "etcdserver: request timed out", Unavailable, Unknown),
            (2, "context deadline exceeded", Unavailable, Unknown),
        ] {
            let error = Error::from(Status { code, message: message.into() });
            assert_eq!((error.kind(), error.effect()), (kind, effect), "{message}");
        }
    }
}
