//! What happened in a run, as the applications, the network and the store saw it.
//!
//! Every time is the true time since the start of the run, whatever a process's clock shows.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::time::Duration;

use lock_core::{Error, FencingToken, OwnerFingerprint};

use crate::scenario::{Mode, Times, Wait};

pub(crate) type Time = Duration;
pub(crate) type Period = RangeInclusive<Time>;

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) calls: Vec<Call>,
    pub(crate) holds: Vec<Hold>,
    pub(crate) runs: Vec<WorkRun>,
    pub(crate) replicas: Vec<Replica>,
    /// When an operator began to ask for an attempt of the served job, and whether for a retry.
    pub(crate) requests: Vec<(Time, bool)>,
    /// The period in which the served job was certainly paused, unless the store lost that.
    pub(crate) pause: Option<Period>,
    pub(crate) replays: Vec<Replay>,
    pub(crate) counts: Vec<Count>,
    pub(crate) hits: Vec<Hit>,
    /// The times at which an operator asked to revoke an owner's grant.
    pub(crate) revocations: Vec<Revocation>,
    /// What the store held for each key in use, once a second.
    pub(crate) audits: BTreeMap<String, Vec<(Time, Vec<Stored>)>>,
    /// The process that generated each owner token, and when.
    pub(crate) owners: HashMap<OwnerFingerprint, (usize, Time)>,
    /// The served job's numbers of due, and of counted occurrences at the end.
    pub(crate) occurrences: Option<(u64, u64)>,
    /// What was still in use after everything had ended.
    pub(crate) leftovers: Vec<String>,
    pub(crate) panics: Vec<String>,
    pub(crate) end: Time,
    /// How often each fault and each rare path occurred.
    pub(crate) tally: BTreeMap<&'static str, u64>,
    /// The timeline, if the run is traced.
    pub(crate) lines: Vec<(Time, String)>,
}

/// A call that an application made.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) process: usize,
    pub(crate) kind: CallKind,
    pub(crate) keys: Vec<String>,
    pub(crate) began: Time,
    /// When it returned or was dropped.
    pub(crate) ended: Option<Time>,
    /// `None` if it was dropped.
    pub(crate) result: Option<Result<(), Error>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum CallKind {
    Acquire {
        wait: Wait,
        ttl: Duration,
    },
    /// Says on how many nodes the lease still was, if that is known.
    Release {
        owner: OwnerFingerprint,
        nodes: Option<usize>,
    },
    /// A whole use of some keys, from the first request until the last guard is gone.
    Use,
    /// The same for a lock that may be left to expire.
    UseAndLeave,
    Recipe,
}

/// A lease, for as long as an application had it.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) process: usize,
    pub(crate) key: String,
    pub(crate) mode: Mode,
    pub(crate) owner: OwnerFingerprint,
    pub(crate) token: FencingToken,
    pub(crate) seat: Option<u32>,
    /// The TTL, if the lease is renewed automatically and always with the same one.
    pub(crate) renewed_for: Option<Duration>,
    pub(crate) received: Time,
    pub(crate) ended: Time,
    /// The moments at which the client vouched for the lease.
    pub(crate) samples: Vec<Sample>,
    /// When and why the client declared the lock lost.
    pub(crate) loss: Option<(Time, String)>,
    /// Whether the reason was the store's response, at a time when the lease was still valid.
    pub(crate) was_refused: bool,
}

/// An operator's request to revoke the token that a holder was seen with.
#[derive(Debug)]
pub(crate) struct Revocation {
    pub(crate) at: Time,
    pub(crate) key: String,
    pub(crate) owner: OwnerFingerprint,
    pub(crate) token: FencingToken,
}

#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) at: Time,
    /// Until when the client guaranteed the lease.
    pub(crate) trusted_until: Time,
    /// The lease on each node that has it.
    pub(crate) stored: Vec<Stored>,
}

/// A lease on one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored {
    pub(crate) node: usize,
    pub(crate) owner: OwnerFingerprint,
    pub(crate) until: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipe {
    /// An attempt by the [`Replica`] with this index.
    Serve {
        replica: usize,
        is_scheduled: bool,
        is_requested: bool,
    },
    RunJob,
    Once,
    Request,
}

/// One run of a recipe's work.
#[derive(Debug)]
pub(crate) struct WorkRun {
    pub(crate) process: usize,
    pub(crate) recipe: Recipe,
    /// The key or the occurrence. For a served job, its scheduled time in milliseconds.
    pub(crate) item: u64,
    pub(crate) began: Time,
    pub(crate) ended: Time,
    pub(crate) succeeded: bool,
    pub(crate) was_shut_down: bool,
}

/// One call to `Job::serve`.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) process: usize,
    /// From its start until it is told to shut down.
    pub(crate) serves: Period,
    pub(crate) times: Times,
}

/// A stored response that a request got.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) process: usize,
    pub(crate) at: Time,
    pub(crate) key: u32,
    pub(crate) payload: u8,
    /// The payload of the request that produced it, and a number unique to that run.
    pub(crate) response: Vec<u8>,
}

/// An acknowledged write of a counter, one more than the value that the holder had read.
#[derive(Debug)]
pub(crate) struct Count {
    pub(crate) process: usize,
    pub(crate) at: Time,
    pub(crate) key: String,
    pub(crate) number: u64,
    pub(crate) token: FencingToken,
}

/// A period in which a fault affected a process or one of its requests.
#[derive(Debug)]
pub(crate) struct Hit {
    pub(crate) process: usize,
    /// `None` if the process itself was affected.
    pub(crate) node: Option<usize>,
    pub(crate) period: Period,
    /// Whether the fault only delayed a response, by a fixed time.
    pub(crate) is_slow: bool,
}

impl Hold {
    /// Returns the period in which the application saw the lease as held.
    pub(crate) fn trusted(&self) -> Option<Period> {
        Some(self.samples.first()?.at..=self.samples.last()?.at)
    }
}

impl WorkRun {
    /// Whether both are runs for the same key or occurrence.
    pub(crate) fn is_same_work(&self, other: &Self) -> bool {
        self.item == other.item
            && match (self.recipe, other.recipe) {
                (
                    Recipe::Serve { is_scheduled: one, .. },
                    Recipe::Serve { is_scheduled: other, .. },
                ) => one == other,
                (one, other) => one == other,
            }
    }
}

impl Call {
    pub(crate) fn period(&self) -> Period {
        self.began..=self.ended.unwrap_or(Time::MAX)
    }
}

/// Whether two periods have a moment in common.
pub(crate) fn meet(one: &Period, other: &Period) -> bool {
    one.start() <= other.end() && other.start() <= one.end()
}
