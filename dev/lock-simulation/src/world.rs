//! The state that all parts of a run share: the true time, the store's nodes and the history.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep_until};

use crate::history::{History, Hit, Period, Time};
use crate::keys::Keys;
use crate::scenario::{Fault, FaultKind, Millis, Scenario, Target};
use crate::stores::Node;

/// The date at which every run starts, as a time since the Unix epoch: 1 January 2027.
pub(crate) const START: Duration = Duration::from_secs(1_798_761_600);

/// Parts of the responses' `Debug` output that would only clutter the timeline.
const NOISE: [&str; 7] = [
    "Grant { fencing: Some(FencingToken(",
    ")), seat: None }",
    "Busy { remaining: Some(",
    "), contested: false, foreign: false, restarted: false }",
    " on simulated",
    " on quorum",
    "the lease could not be renewed in time: ",
];

/// When a fault begins that still waits for its request.
const UNFIRED: Millis = 1 << 50;

pub(crate) fn date(time: Time) -> SystemTime {
    SystemTime::UNIX_EPOCH + START + time
}

pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) nodes: Vec<Node>,
    pub(crate) is_traced: bool,
    start: Instant,
    history: Mutex<History>,
    /// When each of the scenario's faults begins.
    starts: Vec<AtomicU64>,
    /// How many operations and then requests each aimed fault has seen.
    seen: Mutex<Vec<(u32, u32)>>,
    is_disarmed: AtomicBool,
}

impl World {
    pub(crate) fn new(scenario: Scenario, is_traced: bool) -> Arc<Self> {
        let start_of = |fault: &Fault| if fault.aim.is_some() { UNFIRED } else { fault.at };
        Arc::new(Self {
            nodes: Node::all(&scenario.setup),
            is_traced,
            start: Instant::now(),
            history: Mutex::default(),
            starts: scenario.faults.iter().map(start_of).map(AtomicU64::new).collect(),
            seen: Mutex::new(vec![(0, 0); scenario.faults.len()]),
            is_disarmed: AtomicBool::new(false),
            scenario,
        })
    }

    pub(crate) fn now(&self) -> Time {
        self.start.elapsed()
    }

    /// Waits for a time, without yielding if it has come.
    pub(crate) async fn until(&self, time: Time) {
        if time > self.now() {
            sleep_until(self.start + time).await;
        }
    }

    /// Returns the faults whose time is known by now.
    pub(crate) fn all_faults(&self) -> impl Iterator<Item = Fault> {
        let starts = self.starts.iter().map(|start| start.load(Ordering::Relaxed));
        let faults = self.scenario.faults.iter().zip(starts);
        faults.filter(|(_, at)| *at != UNFIRED).map(|(fault, at)| Fault { at, ..*fault })
    }

    pub(crate) fn faults(&self, process: usize) -> impl Iterator<Item = Fault> {
        self.all_faults().filter(move |fault| fault.affects(process))
    }

    /// Counts a process's operation, or with `None` its request, and starts the faults aimed at it.
    pub(crate) fn aim_at(&self, process: usize, operation: Option<Target>) {
        let now = Millis::try_from(self.now().as_millis()).unwrap();
        for (index, fault) in self.scenario.faults.iter().enumerate() {
            let Some(aim) = fault.aim.filter(|_| fault.affects(process) && fault.at <= now) else {
                continue;
            };
            let (operations, requests) = &mut self.seen.lock().unwrap()[index];
            *operations += u32::from(operation == Some(aim.target));
            if operation.is_some() || *operations <= aim.operations {
                continue;
            }
            *requests += 1;
            if *requests == aim.requests + 1 && !self.is_disarmed.load(Ordering::Relaxed) {
                let fault = Fault { at: now + aim.delay, ..*fault };
                self.starts[index].store(fault.at, Ordering::Relaxed);
                self.count("aimed fault");
                self.log(format_args!("FAULT {fault:?}"));
                if fault.kind == FaultKind::Pause {
                    self.hit(fault.kind, process, None, Keys::ALL, fault.start()..=fault.end());
                }
            }
        }
    }

    /// Keeps any more aimed faults from starting, and waits for the end of the others.
    pub(crate) async fn disarm(&self) {
        self.is_disarmed.store(true, Ordering::Relaxed);
        self.until(self.all_faults().map(|fault| fault.end()).max().unwrap_or_default()).await;
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    /// Adds a line to the timeline, if the run is traced.
    pub(crate) fn log(&self, line: fmt::Arguments<'_>) {
        if self.is_traced {
            let line = NOISE.iter().fold(line.to_string(), |line, noise| line.replace(noise, ""));
            self.history().lines.push((self.now(), line));
        }
    }

    pub(crate) fn count(&self, what: &'static str) {
        *self.history().tally.entry(what).or_default() += 1;
    }

    /// Records that a fault took effect.
    pub(crate) fn hit(
        &self,
        kind: FaultKind,
        process: usize,
        node: Option<usize>,
        keys: Keys,
        period: Period,
    ) {
        self.count(kind.name());
        let felt_until = *period.end();
        self.history().hits.push(Hit { process, node, period, felt_until, keys, kind });
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("World")
    }
}
