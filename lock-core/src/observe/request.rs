//! The outcomes of store requests.

use crate::backend::{
    Attempt, BatchResponse, Occupancy, Release, Renewal, Subscription, Transfer, ValueWrite,
};
use crate::error::ErrorKind;
use crate::value::ValueSnapshot;

/// The store's response to a request, or the reason there was none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestOutcome {
    /// The key was granted or handed over.
    Granted,
    /// Another owner holds the key.
    Held,
    /// The store has undone one of this owner's attempts and will no longer grant it the key.
    Undone,
    /// The lease was renewed.
    Renewed,
    /// This owner does not hold the key.
    NotHeld,
    /// The key was freed.
    Released,
    /// The store responded to some other request, such as an inspect or subscribe, or a batch left
    /// this operation unconfirmed.
    Answered,
    /// The request failed with an error of this kind.
    Failed(ErrorKind),
    /// The caller stopped waiting for the response. The request may still take effect.
    Dropped,
}

impl RequestOutcome {
    /// Returns a short name for use as a metric label.
    ///
    /// A failure uses the [name of the error kind](ErrorKind::name).
    pub const fn name(self) -> &'static str {
        match self {
            Self::Granted => "granted",
            Self::Held => "held",
            Self::Undone => "undone",
            Self::Renewed => "renewed",
            Self::NotHeld => "not_held",
            Self::Released => "released",
            Self::Answered => "answered",
            Self::Failed(kind) => kind.name(),
            Self::Dropped => "dropped",
        }
    }
}

/// A backend response that maps to a [`RequestOutcome`].
pub(crate) trait Response {
    fn outcome(&self) -> RequestOutcome {
        RequestOutcome::Answered
    }
}

impl Response for Attempt {
    fn outcome(&self) -> RequestOutcome {
        match self {
            Self::Granted(_) => RequestOutcome::Granted,
            Self::Held(_) => RequestOutcome::Held,
            Self::Undone => RequestOutcome::Undone,
        }
    }
}

impl Response for Renewal {
    fn outcome(&self) -> RequestOutcome {
        match self {
            Self::Renewed(_) => RequestOutcome::Renewed,
            Self::Lost => RequestOutcome::NotHeld,
        }
    }
}

impl Response for BatchResponse {
    fn outcome(&self) -> RequestOutcome {
        match self {
            Self::Granted(_) => RequestOutcome::Granted,
            Self::Held(_) => RequestOutcome::Held,
            Self::Released => RequestOutcome::Released,
        }
    }
}

impl Response for Release {
    fn outcome(&self) -> RequestOutcome {
        match self {
            Self::Released | Self::Contested => RequestOutcome::Released,
            Self::NotHeld => RequestOutcome::NotHeld,
        }
    }
}

impl Response for Transfer {
    fn outcome(&self) -> RequestOutcome {
        match self {
            Self::Granted { .. } => RequestOutcome::Granted,
            Self::Refused => RequestOutcome::Released,
            Self::NotHeld => RequestOutcome::NotHeld,
        }
    }
}

impl Response for Subscription {}

impl Response for Occupancy {}

impl Response for ValueSnapshot {}

impl Response for ValueWrite {}
