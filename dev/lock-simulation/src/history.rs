//! What happened in a run, as the applications, the network and the store saw it.
//!
//! Every time is the true time since the start of the run, whatever a process's clock shows.

mod served;

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::time::Duration;

use lock_core::loss::Loss;
use lock_core::{Error, ErrorKind, FencingToken, OwnerFingerprint, Ticket};
use lock_recipes::{Rejection, Skipped};

pub(crate) use self::served::{Asked, Gauge, Replica, Status};
use crate::keys::Keys;
use crate::scenario::{Attention, Fault, FaultKind, LockUse, Mode, Permits, Renewals};

pub(crate) type Time = Duration;
pub(crate) type Period = RangeInclusive<Time>;

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) calls: Vec<Call>,
    pub(crate) holds: Vec<Hold>,
    pub(crate) runs: Vec<WorkRun>,
    pub(crate) replicas: Vec<Replica>,
    /// What the clients asked of their backends, by key and in order.
    pub(crate) requests: BTreeMap<String, Vec<Request>>,
    /// When each process had so many calls to its backend in flight that others had to queue.
    pub(crate) crowds: Vec<(usize, Period)>,
    /// When a process exceeded its provider's limit on requests.
    pub(crate) excesses: Vec<(usize, Time)>,
    /// The writes to a register that lost a race.
    pub(crate) conflicts: Vec<(usize, Keys, Time)>,
    /// When a process sent a batch, and for which keys.
    pub(crate) batches: Vec<(usize, Keys, Time)>,
    /// The scenario's faults that took place, each with the time at which it began.
    pub(crate) faults: Vec<Fault>,
    pub(crate) inspections: Vec<Inspection>,
    pub(crate) views: Vec<View>,
    pub(crate) tickets: BTreeMap<u32, Issued>,
    pub(crate) redemptions: Vec<Redemption>,
    pub(crate) asked: Vec<Asked>,
    pub(crate) statuses: Vec<Status>,
    pub(crate) gauges: Vec<Gauge>,
    /// The period in which the served job was certainly paused, unless the store lost that.
    pub(crate) pause: Option<Period>,
    /// The period in which it may have been.
    pub(crate) widest_pause: Option<Period>,
    /// The call that ended the pause, if it succeeded.
    pub(crate) resumed: Option<Period>,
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
    /// How many of them it counts as successes.
    pub(crate) successes: u64,
    /// What was still in use after everything had ended.
    pub(crate) leftovers: Vec<String>,
    /// When the run stopped waiting for applications that had not finished.
    pub(crate) stuck_at: Option<Time>,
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
    pub(crate) result: Option<Result<Returned, Error>>,
    /// When the application told it to stop, and the grace period for its work.
    pub(crate) shutdown: Option<(Time, Duration)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum CallKind {
    Acquire(LockUse),
    UntilFree(LockUse),
    /// `pass_on` or `redeem`, with the ticket's TTL.
    Transfer(Duration),
    /// Says on how many nodes the lease still was, if that is known.
    Release {
        owner: OwnerFingerprint,
        nodes: Option<usize>,
    },
    Detach(OwnerFingerprint),
    /// A whole use of some keys, from the first request until the last guard is gone.
    Use,
    /// The same for a lock that may be left to expire.
    UseAndLeave,
    /// `run`, with the time that its work needs.
    Run(Duration),
    /// `drain`, after the call with this index.
    Drain(usize),
    /// `LockSet::run`, with the time that its work needs. Any permits are of the first key.
    Set {
        takes: Duration,
        wait: Option<Duration>,
        permits: Option<Permits>,
    },
    Elect,
    Serve,
    /// A recipe that runs its work at most once. A request has a payload.
    Work {
        recipe: Recipe,
        item: u64,
        payload: u8,
    },
    /// An operator's call.
    Operate,
}

/// What a call has returned, other than an error.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Returned {
    Ok,
    Done { is_recorded: bool },
    Skipped(Skipped),
    Replayed,
    Rejected(Rejection),
}

/// One key's share of a call that a client made to its backend.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    /// Counts the calls of the whole run.
    pub(crate) number: u64,
    pub(crate) process: usize,
    pub(crate) verb: Verb,
    pub(crate) owner: Option<OwnerFingerprint>,
    pub(crate) is_exclusive: bool,
    pub(crate) ttl: Duration,
    pub(crate) began: Time,
    pub(crate) ended: Time,
    pub(crate) answer: Answer,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Verb {
    Acquire,
    /// An attempt that asks for a hint.
    Listen,
    /// An attempt that joins the store's queue.
    Enqueue,
    /// The next owner's side of a hand-over. The other side is a release.
    Receive,
    Renew,
    Release,
    Inspect,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Answer {
    /// Granted, renewed, released or held.
    Yes,
    No,
    /// An error without any effect.
    Refused,
    /// Left out of its batch.
    Skipped,
    /// Any other error, or the call was dropped.
    Unknown,
}

/// What an operator saw of a key.
#[derive(Debug)]
pub(crate) struct Inspection {
    pub(crate) process: usize,
    pub(crate) key: String,
    pub(crate) period: Period,
    pub(crate) holders: Vec<OwnerFingerprint>,
}

/// What the candidate in the call with this index has learned about the election.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) call: usize,
    pub(crate) at: Time,
    pub(crate) leader: Option<OwnerFingerprint>,
    /// A quorum may be unsure of it.
    pub(crate) term: Option<FencingToken>,
    pub(crate) is_vacant: bool,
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
    /// The TTL of the grant, and any other that the holder has asked for.
    pub(crate) ttls: Vec<Duration>,
    /// Whether the holder was told that its change of TTL had failed.
    pub(crate) is_change_failed: bool,
    pub(crate) terms: Terms,
    pub(crate) received: Time,
    pub(crate) ended: Time,
    /// The moments at which the client vouched for the lease.
    pub(crate) samples: Vec<Sample>,
    /// When and why the client declared the lock lost.
    /// A blind holder only finds that it is no longer held.
    pub(crate) loss: Option<(Time, Option<Loss>)>,
}

/// How a lock is held.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Terms {
    pub(crate) attention: Attention,
    /// `None` unless it is renewed automatically.
    pub(crate) renewals: Option<Renewals>,
    pub(crate) max_hold: Option<Duration>,
    /// A job's limit, which ends the hold if the work is interrupted and its tasks go on.
    pub(crate) at_most: Option<Duration>,
    /// The index of the call that must drop the work when the lock is lost.
    pub(crate) supervisor: Option<usize>,
    /// The index of the call whose work has spawned the holder.
    pub(crate) parent: Option<usize>,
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
    pub(crate) token: Option<FencingToken>,
    pub(crate) is_permit: bool,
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
    RunNow,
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
    /// The key of the marker that records a success.
    pub(crate) marker: String,
    /// The indices of its call and of its hold.
    pub(crate) call: usize,
    pub(crate) hold: usize,
    /// The index of its task's hold.
    pub(crate) task: Option<usize>,
    /// How long the work needs.
    pub(crate) takes: Duration,
    pub(crate) began: Time,
    pub(crate) ended: Time,
    pub(crate) succeeded: bool,
    /// Whether the work returned an error, rather than being dropped.
    pub(crate) has_failed: bool,
    pub(crate) was_shut_down: bool,
}

/// A ticket that a holder has made.
#[derive(Debug)]
pub(crate) struct Issued {
    pub(crate) ticket: Ticket,
    /// The holder's fencing token, and when it began to pass the lock on.
    pub(crate) token: FencingToken,
    pub(crate) began: Time,
    /// The index of the issuer's hold.
    pub(crate) hold: usize,
}

/// One delivery of the ticket with this number.
#[derive(Debug)]
pub(crate) struct Redemption {
    pub(crate) ticket: u32,
    pub(crate) call: usize,
    /// When `redeem` returned, and what, unless it was dropped.
    pub(crate) result: Option<(Time, Result<FencingToken, ErrorKind>)>,
}

/// A stored response that a request got.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) process: usize,
    pub(crate) at: Time,
    pub(crate) key: u32,
    /// The payloads of this request and of the request that produced the response.
    pub(crate) payloads: [u8; 2],
    /// The index of the run that produced it.
    pub(crate) run: usize,
}

/// An acknowledged write of a counter, one more than the value that the holder had read.
#[derive(Debug)]
pub(crate) struct Count {
    pub(crate) process: usize,
    pub(crate) began: Time,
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
    /// When the process stopped waiting for the request, which may be long after the fault.
    pub(crate) felt_until: Time,
    pub(crate) keys: Keys,
    pub(crate) kind: FaultKind,
}

impl Request {
    pub(crate) fn period(&self) -> Period {
        self.began..=self.ended
    }

    pub(crate) fn is_attempt(&self) -> bool {
        matches!(self.verb, Verb::Acquire | Verb::Listen | Verb::Enqueue)
    }

    pub(crate) fn is_grant(&self) -> bool {
        (self.is_attempt() || self.verb == Verb::Receive) && self.answer == Answer::Yes
    }
}

impl Terms {
    /// Returns the time after which the client may end the hold although its renewals succeed.
    pub(crate) fn limit(&self) -> Option<Duration> {
        self.max_hold.or(self.at_most)
    }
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
                (one, other) => one == other && one != Recipe::RunNow,
            }
    }
}

impl CallKind {
    /// Whether the call's keys must be free once it has ended.
    pub(crate) fn uses_keys(self) -> bool {
        matches!(
            self,
            Self::Use
                | Self::Run(_)
                | Self::UntilFree(_)
                | Self::Set { .. }
                | Self::Elect
                | Self::Serve
                | Self::Work { .. }
        )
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
