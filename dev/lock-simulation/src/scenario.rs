//! A scenario: the store, the processes, what they do, and what goes wrong.
//!
//! A scenario is plain data, so it can be shrunk and saved. Every time is in milliseconds.

mod faults;
mod steps;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use self::faults::{Aim, Fault, FaultKind, Target};
pub(crate) use self::steps::{
    Action, Attention, Ending, Exit, Extra, LockUse, Mode, Order, Permits, Race, Renewals, Retry,
    RunUse, SetUse, Shutdown, Step, Times, Wait, Work,
};

pub(crate) type Millis = u64;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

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
    /// Whether the provider has only that many connections, so that further requests wait for one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) has_pool: bool,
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
    /// Whether it also declares cheap requests and refuses locked records, as MySQL does.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) cheap: bool,
    /// Whether its only clock is an HTTP `Date` header.
    pub(crate) whole_seconds: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct JobSetup {
    pub(crate) period: Millis,
    pub(crate) attempts: u32,
    pub(crate) catches_up_all: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) at_least: Millis,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) at_most: Option<Millis>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProcessSetup {
    /// The longest one-way delay to each node. Each message takes at least half as long.
    pub(crate) latency: Vec<Millis>,
    /// How much faster the monotonic clock runs than the store's, in parts per million.
    pub(crate) drift: i64,
    /// The request timeout, unless it is the default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) timeout: Option<Millis>,
    /// Whether its provider, or each of a quorum's nodes, declares that reads are current.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) current_reads: bool,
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

    pub(crate) fn timeout(&self, process: usize) -> Duration {
        ms(self.processes[process].timeout.unwrap_or(2_000))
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
        let mut setup = None;
        let mut steps = Vec::new();
        let mut faults = Vec::new();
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
        let processes = setup.processes.len();
        let nodes = setup.nodes();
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
