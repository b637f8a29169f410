//! The messages exchanged between a campaign and the nodes.

use std::time::Duration;

use lock_core::FencingToken;
use lock_core::backend::Ttl;

/// What the claim's owner wants to do.
///
/// An operation starts with at most one request per node. The responses may trigger more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Operation {
    Acquire { floor: Option<FencingToken> },
    Renew(Ttl),
    Raise(FencingToken),
    Release,
}

/// The quorum's decision on an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Outcome<E> {
    /// A majority agreed, with this fencing token.
    Accepted(Option<FencingToken>),
    /// The claim cannot get the key, or no longer holds it. Contains how long others will hold it,
    /// if known.
    Rejected(Option<Duration>),
    /// The vote was split between claims, possibly leaving none with a majority, so a prompt retry
    /// may succeed. The duration is as for [`Rejected`](Self::Rejected).
    Split(Option<Duration>),
    /// This owner has tombstones on so many nodes that it can never win a majority again (guarantee
    /// U1).
    Undone,
    /// Too many nodes failed to form a majority. Contains their indices and errors.
    Failed(Vec<(usize, E)>),
}

/// How a node takes part in an operation, based on its recent health.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Participation {
    /// Healthy: it is sent a request, and its response is awaited.
    Awaited,
    /// Recently failed: it is sent a request, but its response is not awaited.
    Probed,
    /// Recently failed and already being probed by another request: it is sent nothing.
    Skipped,
}

/// A request to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Request {
    pub(crate) node: usize,
    pub(crate) command: Command,
    /// The sequence number of the operation that sent it. A late response does not count as a vote
    /// on a later operation, but still reveals what the node holds.
    pub(crate) number: u32,
}

/// What a request asks the node to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Command {
    Acquire { floor: Option<FencingToken> },
    Raise(FencingToken),
    Renew(Ttl),
    Release,
}

/// A node's response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Response<E> {
    /// The request took effect. Contains the grant's fencing token.
    Yes(Option<FencingToken>),
    /// This owner does not hold the key. Contains how long another owner will hold it, if known.
    No(Option<Duration>),
    /// This owner has a tombstone on the node, which therefore grants it nothing.
    Undone,
    /// The request failed. If `applied` is set, it may have taken effect anyway, or may do so
    /// later.
    Failed { error: E, applied: bool },
}

impl Command {
    /// Whether the response counts as a vote on the operation. The response to a rollback, for
    /// example, does not.
    pub(super) fn is_for(self, operation: Operation) -> bool {
        matches!(
            (self, operation),
            (Self::Acquire { .. } | Self::Raise(_), Operation::Acquire { .. })
                | (Self::Renew(_) | Self::Raise(_), Operation::Renew(_))
                | (Self::Raise(_), Operation::Raise(_))
                | (Self::Release, Operation::Release)
        )
    }
}
