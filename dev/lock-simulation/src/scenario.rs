//! A scenario: the store, the processes, what they do, and what goes wrong.
//!
//! A scenario is plain data, so it can be shrunk and saved. Every time is in milliseconds.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) type Millis = u64;

pub(crate) const fn ms(millis: Millis) -> Duration {
    Duration::from_millis(millis)
}

/// Everything that determines one run.
///
/// Its text form has one JSON value per line. Lines that start with `#` are comments.
#[derive(Clone, Debug, PartialEq)]
pub struct Scenario {
    pub(crate) setup: Setup,
    pub(crate) steps: Vec<Step>,
    pub(crate) faults: Vec<Fault>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Setup {
    /// Seeds what the scenario leaves to chance, such as jitter and owner tokens.
    pub(crate) seed: u64,
    pub(crate) store: Store,
    /// The provider's limit on requests in flight.
    pub(crate) max_requests: Option<usize>,
    /// The TTL of the recipes and of lock sets.
    pub(crate) ttl: Millis,
    pub(crate) job: JobSetup,
    pub(crate) processes: Vec<ProcessSetup>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Store {
    Memory(Features),
    /// Memory nodes, whose clocks and therefore tokens are ahead by these times.
    Quorum {
        skews: Vec<Millis>,
        batches: bool,
    },
    Register(RegisterSetup),
}

/// The optional traits that a memory store offers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Features {
    pub(crate) hints: bool,
    pub(crate) queue: bool,
    pub(crate) hand_over: bool,
    pub(crate) values: bool,
    pub(crate) renew_batch: bool,
    pub(crate) batch: bool,
    /// Whether a batch skips keys that have waiters, as it does on Redis and PostgreSQL.
    pub(crate) skips: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RegisterSetup {
    pub(crate) queue: bool,
    pub(crate) watch: bool,
    pub(crate) batches: bool,
    /// Whether the store implements `update_exclusive`.
    pub(crate) exclusive: bool,
    /// Whether its only clock is an HTTP `Date` header.
    pub(crate) whole_seconds: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct JobSetup {
    pub(crate) period: Millis,
    pub(crate) attempts: u32,
    pub(crate) catches_up_all: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProcessSetup {
    /// The longest one-way delay to each node. Each message takes at least half as long.
    pub(crate) latency: Vec<Millis>,
    /// How much faster the monotonic clock runs than the store's, in parts per million.
    pub(crate) drift: i64,
}

/// Something that a process starts to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) at: Millis,
    pub(crate) process: usize,
    pub(crate) action: Action,
    /// Drops the action's future at its n-th await. Odd numbers drop it as it suspends, and even
    /// ones as it is woken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cancel: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Action {
    Lock(LockUse),
    /// The same use of the keys `key`, `key + 1` and so on, all at once.
    Burst {
        keys: u32,
        each: LockUse,
    },
    Set {
        keys: Vec<u32>,
        work: Millis,
    },
    Revoke {
        key: u32,
    },
    /// Campaigns, and steps down after `lasts`.
    Elect {
        lasts: Millis,
    },
    /// Serves the job, and shuts down after `lasts`.
    Serve {
        lasts: Millis,
        work: Work,
        #[serde(default)]
        times: Times,
        #[serde(default)]
        listens: bool,
    },
    /// Pauses the served job, and resumes it after `lasts`.
    PauseJob {
        lasts: Millis,
    },
    /// Asks for a retry of the served job, or else for a run.
    AskJob {
        retry: bool,
    },
    RunJob {
        occurrence: u32,
        work: Work,
    },
    Once {
        key: u32,
        work: Work,
    },
    Request {
        key: u32,
        payload: u8,
        work: Work,
    },
}

/// The schedule with which a replica serves the job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Times {
    #[default]
    Usual,
    /// The same times, as another schedule.
    Respelled,
    /// Every second one of them.
    Halved,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LockUse {
    pub(crate) key: u32,
    pub(crate) mode: Mode,
    pub(crate) ttl: Millis,
    pub(crate) wait: Wait,
    pub(crate) order: Order,
    pub(crate) renews: bool,
    pub(crate) work: Millis,
    pub(crate) extra: Extra,
    pub(crate) ending: Ending,
    /// How often the whole cycle is repeated.
    pub(crate) times: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Mode {
    Exclusive,
    Shared,
    Permit(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Wait {
    No,
    AtMost(Millis),
    Forever,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Order {
    Default,
    Race,
    Fifo,
}

/// What a holder does halfway through its work.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Extra {
    Nothing,
    RenewTo(Millis),
    /// Increments a counter in the key's fenced value.
    Count,
    DetachAndResume,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Ending {
    Release,
    Drop,
    /// Drops the release at its n-th await.
    CancelRelease(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Work {
    pub(crate) takes: Millis,
    /// The percentage of runs that fail.
    pub(crate) fails: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fault {
    pub(crate) at: Millis,
    pub(crate) lasts: Millis,
    pub(crate) kind: FaultKind,
    /// The process that is affected, or `None` for all.
    pub(crate) process: Option<usize>,
    /// The node that is affected, or `None` for all.
    pub(crate) node: Option<usize>,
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
            Self::Late(_) => "late request",
            Self::Duplicate => "duplicated request",
            Self::Panic => "backend panic",
            Self::Partition => "partition",
            Self::Down => "store down",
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

impl Setup {
    pub(crate) fn nodes(&self) -> usize {
        match &self.store {
            Store::Quorum { skews, .. } => skews.len(),
            Store::Memory(_) | Store::Register(_) => 1,
        }
    }

    pub(crate) fn majority(&self) -> usize {
        self.nodes() / 2 + 1
    }

    /// Returns the longest round trip of a process when nothing is wrong.
    pub(crate) fn round_trip(&self, process: usize) -> Duration {
        ms(2 * self.processes[process].latency.iter().max().unwrap())
    }

    /// Returns the longest time that an uncontended lock operation then takes.
    pub(crate) fn operation(&self, process: usize) -> Duration {
        self.round_trip(process) * self.round_trips()
    }

    pub(crate) fn round_trips(&self) -> u32 {
        if matches!(self.store, Store::Register(_)) { 2 } else { 1 }
    }
}

#[derive(Serialize, Deserialize)]
enum Line {
    Setup(Setup),
    Step(Step),
    Fault(Fault),
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let setup = [Line::Setup(self.setup.clone())].into_iter();
        let steps = self.steps.iter().cloned().map(Line::Step);
        let mut lines = setup.chain(steps).chain(self.faults.iter().copied().map(Line::Fault));
        lines.try_for_each(|line| writeln!(f, "{}", serde_json::to_string(&line).unwrap()))
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut setup, mut steps, mut faults) = (None, Vec::new(), Vec::new());
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            match serde_json::from_str(line).map_err(|error| format!("line {number}: {error}"))? {
                Line::Setup(one) => setup = Some(one),
                Line::Step(step) => steps.push(step),
                Line::Fault(fault) => faults.push(fault),
            }
        }
        let setup = setup.ok_or("the scenario has no `Setup` line")?;
        let (processes, nodes) = (setup.processes.len(), setup.nodes());
        let mut named =
            steps.iter().map(|step| step.process).chain(faults.iter().flat_map(|one| one.process));
        if let Some(process) = named.find(|process| *process >= processes) {
            return Err(format!("there is no process {process}; the setup has {processes}"));
        }
        if setup.processes.iter().any(|process| process.latency.len() != nodes) {
            return Err(format!("each process needs {nodes} latencies, one for each node"));
        }
        Ok(Self { setup, steps, faults })
    }
}
