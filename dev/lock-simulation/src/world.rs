//! The state that all parts of a run share: the true time, the store's nodes and the history.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep_until};

use crate::history::{History, Hit, Period, Time};
use crate::scenario::{Fault, FaultKind, Scenario};
use crate::stores::Node;

/// The date at which every run starts, as a time since the Unix epoch: 1 January 2027.
pub(crate) const START: Duration = Duration::from_secs(1_798_761_600);

/// Parts of the responses' `Debug` output that would only clutter the timeline.
const NOISE: [&str; 7] = [
    "Grant { fencing: Some(FencingToken(",
    ")), seat: None }",
    "Busy { remaining: Some(",
    "), contested: false, foreign: false }",
    " on simulated",
    " on quorum",
    "the lease could not be renewed in time: ",
];

pub(crate) fn date(time: Time) -> SystemTime {
    SystemTime::UNIX_EPOCH + START + time
}

pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) nodes: Vec<Node>,
    pub(crate) is_traced: bool,
    start: Instant,
    history: Mutex<History>,
}

impl World {
    pub(crate) fn new(scenario: Scenario, is_traced: bool) -> Arc<Self> {
        let (nodes, start) = (Node::all(&scenario.setup), Instant::now());
        Arc::new(Self { scenario, nodes, is_traced, start, history: Mutex::default() })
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

    pub(crate) fn faults(&self, process: usize) -> impl Iterator<Item = &Fault> {
        self.scenario.faults.iter().filter(move |fault| fault.affects(process))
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
    pub(crate) fn hit(&self, kind: FaultKind, process: usize, node: Option<usize>, period: Period) {
        self.count(kind.name());
        let is_slow = matches!(kind, FaultKind::Slow(_));
        self.history().hits.push(Hit { process, node, period, is_slow });
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("World")
    }
}
