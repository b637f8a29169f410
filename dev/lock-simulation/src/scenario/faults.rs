//! What goes wrong in a scenario.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Millis, is_default, ms};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fault {
    pub(crate) at: Millis,
    pub(crate) lasts: Millis,
    pub(crate) kind: FaultKind,
    /// The process that is affected, or `None` for all.
    pub(crate) process: Option<usize>,
    /// The node that is affected, or `None` for all.
    pub(crate) node: Option<usize>,
    /// Makes the fault begin with a request of its process, at the time `at` or later.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) aim: Option<Aim>,
}

/// The request with which a fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Aim {
    pub(crate) target: Target,
    /// How many such operations come first.
    pub(crate) operations: u32,
    /// How many requests follow from then on before the fault does.
    pub(crate) requests: u32,
    pub(crate) delay: Millis,
}

/// A kind of backend operation.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Target {
    Acquire,
    Renew,
    /// A renewal that changes the grant's TTL.
    ChangeTtl,
    Release,
    HandOver,
    /// Writing a recipe's marker.
    Marker,
    /// Writing a fenced value.
    Write,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum FaultKind {
    /// Every response takes this much longer.
    Slow(Millis),
    /// The node handles one request in this time.
    Throttle(Millis),
    /// This percentage of requests is lost.
    LoseRequests(u8),
    /// This percentage of responses is lost.
    LoseResponses(u8),
    /// Half of the requests arrive up to this much later.
    Late(Millis),
    /// Every request arrives this much later.
    Delay(Millis),
    /// Requests wait in the process for a connection, and leave only if they are still wanted.
    Stall,
    /// The store makes every request for this key wait.
    Block(u32),
    /// The connections are closed, and every request fails at once.
    Cut,
    /// Half of the requests arrive twice, and the second copy is answered.
    Duplicate,
    /// The backend panics in every third request, after sending it.
    Panic,
    /// Nothing gets through, and nothing fails.
    Partition,
    /// Every request fails at once.
    Down,
    /// The connections are closed.
    Reset,
    /// The password changes and the connections are closed. The clients learn it after `lasts`.
    Rotation,
    Pause,
    /// The process dies, and is started again after `lasts`.
    Crash,
    /// The node loses its data, and is down for `lasts`.
    Wipe,
    /// The store returns to a snapshot from this long ago, and is down for `lasts`.
    Restore(Millis),
}

impl FaultKind {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Slow(_) => "slow response",
            Self::Throttle(_) => "throttled request",
            Self::LoseRequests(_) => "lost request",
            Self::LoseResponses(_) => "lost response",
            Self::Late(_) | Self::Delay(_) => "late request",
            Self::Stall => "stalled request",
            Self::Block(_) => "blocked key",
            Self::Duplicate => "duplicated request",
            Self::Panic => "backend panic",
            Self::Partition => "partition",
            Self::Down | Self::Cut => "store down",
            Self::Reset => "closed connection",
            Self::Rotation => "rejected login",
            Self::Pause => "pause",
            Self::Crash => "crash",
            Self::Wipe => "data loss",
            Self::Restore(_) => "return to a snapshot",
        }
    }

    pub(crate) const fn loses_data(self) -> bool {
        matches!(self, Self::Wipe | Self::Restore(_))
    }
}

impl Fault {
    pub(crate) fn start(&self) -> Duration {
        ms(self.at)
    }

    pub(crate) fn end(&self) -> Duration {
        ms(self.at + self.lasts)
    }

    pub(crate) fn is_active(&self, now: Duration) -> bool {
        (self.start()..self.end()).contains(&now)
    }

    pub(crate) fn affects(&self, process: usize) -> bool {
        self.process.is_none_or(|one| one == process)
    }
}
