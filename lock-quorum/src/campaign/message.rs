//! The messages between a claim and the nodes of a quorum.

use std::time::Duration;

use lock_core::FencingToken;
use lock_core::backend::Ttl;

/// What the owner of the claim wants.
///
/// Every node gets one request for it. The answers may lead to further requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Motion {
    Acquire { floor: Option<FencingToken> },
    Renew(Ttl),
    Raise(FencingToken),
    Release,
}

/// What the nodes have decided about a motion.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Outcome<E> {
    /// A majority agrees, with this fencing token.
    Passed(Option<FencingToken>),
    /// The claim cannot have the key, or does not hold it any more. The time is how long others
    /// hold it, if that is known.
    Refused(Option<Duration>),
    /// Several claims have got some nodes each, so perhaps nobody has a majority. Trying again soon
    /// may help. The time is as for [`Refused`](Self::Refused).
    Split(Option<Duration>),
    /// This owner has released at so many nodes that it can never have a majority again (law U1).
    Undone,
    /// Too many nodes have failed for a majority. Lists their numbers and errors.
    Failed(Vec<(usize, E)>),
}

/// How a node is treated, by whether it has failed lately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Reach {
    /// It has not failed: it is asked and waited for.
    Awaited,
    /// It has failed: it is asked, but not waited for.
    Probed,
    /// It has failed, and another request is finding out whether it is back: it is not asked.
    Skipped,
}

/// A request to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ask {
    pub(crate) node: usize,
    pub(crate) request: Request,
    /// The number of the motion that it was sent for. A late answer is no vote on the next motion,
    /// but it still shows what the node holds.
    pub(crate) number: u32,
}

/// The verb that a node is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Request {
    Acquire { floor: Option<FencingToken> },
    Raise(FencingToken),
    Renew(Ttl),
    Release,
}

/// What a node answers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Answer<E> {
    /// The request took effect. The token is that of the grant.
    Yes(Option<FencingToken>),
    /// This owner does not hold the key. The time is how long another one holds it, if that is
    /// known.
    No(Option<Duration>),
    /// This owner has released, so the node grants it nothing any more.
    Undone,
    /// The request failed. With `applied`, it may have taken effect all the same, or may do so
    /// later.
    Failed { error: E, applied: bool },
}

impl Request {
    /// Whether its answer is a vote on the motion. The answer to an undo, for instance, is none.
    pub(super) fn is_for(self, motion: Motion) -> bool {
        matches!(
            (self, motion),
            (Self::Acquire { .. } | Self::Raise(_), Motion::Acquire { .. })
                | (Self::Renew(_) | Self::Raise(_), Motion::Renew(_))
                | (Self::Raise(_), Motion::Raise(_))
                | (Self::Release, Motion::Release)
        )
    }
}
