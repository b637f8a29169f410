//! The model's requests, and a single response type for all operations.

use std::fmt;
use std::time::Duration;

use lock_core::backend::{Attempt, Grant, Mode, Release, Renewal, Transfer};
use lock_core::{FencingToken, Result};

/// Identifies an owner within a schedule.
pub(crate) type Owner = u64;

/// What an owner claims.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Claimed {
    pub(crate) owner: Owner,
    pub(crate) mode: Mode,
    pub(crate) ttl: Duration,
}

/// A request for one key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Request {
    /// An attempt, which may join the queue or request a minimum fencing token.
    Attempt {
        claim: Claimed,
        queues: bool,
        floor: Option<FencingToken>,
    },
    Renew {
        owner: Owner,
        ttl: Duration,
    },
    Raise {
        owner: Owner,
        to: FencingToken,
    },
    Release {
        owner: Owner,
    },
    HandOver {
        owner: Owner,
        next: Claimed,
    },
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Attempt { claim: Claimed { owner, mode, ttl }, queues, floor } => {
                write!(f, "owner {owner} ({mode}) tries to acquire for {ttl:?}")?;
                floor.map_or(Ok(()), |floor| write!(f, ", with a token of at least {floor}"))?;
                f.write_str(if *queues { ", queueing if the key is held" } else { "" })
            }
            Self::Renew { owner, ttl } => write!(f, "owner {owner} renews for {ttl:?}"),
            Self::Raise { owner, to } => write!(f, "owner {owner} raises its token to {to}"),
            Self::Release { owner } => write!(f, "owner {owner} releases"),
            Self::HandOver { owner, next: Claimed { owner: next, mode, ttl } } => {
                write!(f, "owner {owner} hands over to owner {next} ({mode}) for {ttl:?}")
            }
        }
    }
}

/// The response to any request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Response {
    /// The owner holds the key as requested, with this fencing token and seat.
    Holds {
        token: Option<FencingToken>,
        seat: Option<u32>,
    },
    /// The next owner holds the key. `others` says whether any waiters remain.
    Given {
        token: Option<FencingToken>,
        seat: Option<u32>,
        others: bool,
    },
    /// The owner holds the key, and its token was raised to this value.
    Raised(FencingToken),
    /// Another owner holds the key, with this much time left.
    Held(Option<Duration>),
    /// The intended holder has been undone, or there is no room for its permit.
    Rejected,
    Released,
    /// The sender does not hold the key.
    NotHeld,
}

impl From<Grant> for Response {
    fn from(grant: Grant) -> Self {
        Self::Holds { token: grant.fencing, seat: grant.seat }
    }
}

impl From<Attempt> for Response {
    fn from(attempt: Attempt) -> Self {
        match attempt {
            Attempt::Granted(grant) => grant.into(),
            Attempt::Held(busy) => Self::Held(busy.remaining),
            Attempt::Undone => Self::Rejected,
        }
    }
}

impl From<Renewal> for Response {
    fn from(renewal: Renewal) -> Self {
        match renewal {
            Renewal::Renewed(grant) => grant.into(),
            Renewal::Lost => Self::NotHeld,
        }
    }
}

impl From<Release> for Response {
    fn from(release: Release) -> Self {
        match release {
            Release::Released | Release::Contested => Self::Released,
            Release::NotHeld => Self::NotHeld,
        }
    }
}

impl From<Transfer> for Response {
    fn from(transfer: Transfer) -> Self {
        match transfer {
            Transfer::Granted { grant, others } => {
                Self::Given { token: grant.fencing, seat: grant.seat, others }
            }
            Transfer::Refused => Self::Rejected,
            Transfer::NotHeld => Self::NotHeld,
        }
    }
}

impl From<Option<FencingToken>> for Response {
    fn from(raised: Option<FencingToken>) -> Self {
        raised.map_or(Self::NotHeld, Self::Raised)
    }
}

/// Converts the response to any operation.
pub(crate) fn response<T: Into<Response>>(result: Result<T>) -> Result<Response> {
    result.map(Into::into)
}
