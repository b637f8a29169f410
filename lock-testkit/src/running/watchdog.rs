//! Detects a hanging case and reports where it is stuck.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lock_core::__private::locked;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::setup;
use crate::base::failure::Panics;
use crate::case::Case;
use crate::subject::Subject;
use crate::tracking::resend::Resends;
use crate::tracking::steps::StepTracker;

/// A case is considered hung if it starts no step for this long. In real time the timeout is at
/// least `STEP_TIMEOUT_UNITS` units. In virtual time it is five times as long, because a busy
/// machine runs many such cases concurrently.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const STEP_TIMEOUT_UNITS: u32 = 240;

/// In virtual time, a case is also considered hung if its runtime parks this many times without a
/// step. That takes up to a minute on an idle machine, and longer on a busy one.
const MAX_PARKS: u64 = 1_000_000;

/// The maximum number of lease expiries that a case waits for between two steps.
const MAX_EXPIRIES_PER_STEP: u32 = 12;

/// In virtual time, a runtime that stays parked for this long may be waiting for something that will
/// never happen. Its thread may also have got no CPU time, so the watchdog probes it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the probe sleeps. Virtual time gets there only if the case has nothing else to do.
const PROBE_SLEEP: Duration = Duration::from_hours(50 * 365 * 24);

/// How many times a runtime's thread has parked, and since when it has been parked.
#[derive(Default)]
pub(super) struct Idle {
    since: Mutex<Option<Instant>>,
    times: AtomicU64,
}

impl Idle {
    pub(super) fn record_park(&self) {
        *locked(&self.since) = Some(Instant::now());
        self.times.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record_unpark(&self) {
        *locked(&self.since) = None;
    }

    fn is_long(&self) -> bool {
        let since = locked(&self.since);
        since.is_some_and(|since| since.elapsed() > IDLE_TIMEOUT)
    }

    fn times(&self) -> u64 {
        self.times.load(Ordering::Relaxed)
    }
}

/// How far one run of a case has come.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    Setup,
    Measuring,
    Steps,
}

/// The watchdog's state for one case.
pub(super) struct Watchdog {
    case: Case,
    timeout: Duration,
    /// The last observed step count, and when it was first observed.
    seen: (u64, Instant),
    /// The runtime's park count at that time.
    sleeps: u64,
    idle: Arc<Idle>,
    /// The runtime of the current run.
    runtime: Option<Handle>,
    /// The probe, if there has been one since the last step.
    probe: JoinSet<()>,
    steps: Arc<StepTracker>,
    /// Where the case was when it failed, saved because the runner then takes more steps to measure
    /// the store.
    failed: Option<String>,
    stage: Stage,
    /// The panics of the current run.
    panics: Panics,
    resends: Arc<Resends>,
    repeated_setups: Vec<String>,
}

impl Watchdog {
    pub(super) fn new(case: Case) -> Self {
        Self {
            case,
            timeout: STEP_TIMEOUT,
            seen: (0, Instant::now()),
            sleeps: 0,
            idle: Arc::default(),
            runtime: None,
            probe: JoinSet::new(),
            steps: Arc::default(),
            failed: None,
            stage: Stage::Setup,
            panics: Panics::default(),
            resends: Arc::default(),
            repeated_setups: Vec::new(),
        }
    }

    /// Forgets the previous run of the case, and returns the collector for the panics of the next.
    pub(super) fn begin_setup(&mut self) -> Panics {
        // A setup times out by itself, unless it blocks the thread.
        self.timeout = setup::TIMEOUT + STEP_TIMEOUT;
        self.steps = Arc::default();
        self.failed = None;
        self.panics = Panics::default();

        self.enter(Stage::Setup);
        self.panics.clone()
    }

    pub(super) fn repeat_setup(&mut self, why: String) {
        self.repeated_setups.push(why);
        self.enter(Stage::Setup);
    }

    pub(super) fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        self.record_progress(0);
    }

    fn record_progress(&mut self, steps_begun: u64) {
        self.seen = (steps_begun, Instant::now());
        self.sleeps = self.idle.times();
        self.probe = JoinSet::new();
    }

    pub(super) fn watch_runtime(&mut self, runtime: &Handle) {
        self.runtime = Some(runtime.clone());
    }

    pub(super) fn resends(&self) -> &Arc<Resends> {
        &self.resends
    }

    pub(super) fn repeated_setups(&self) -> &[String] {
        &self.repeated_setups
    }

    /// Starts watching the steps of one run.
    pub(super) fn begin(&mut self, subject: &Subject) {
        self.timeout = match subject.is_virtual() {
            true => STEP_TIMEOUT * 5,
            false => {
                STEP_TIMEOUT.max(subject.units(STEP_TIMEOUT_UNITS))
                    + subject.lateness() * MAX_EXPIRIES_PER_STEP
            }
        };
        self.steps = Arc::clone(subject.steps());
        self.enter(Stage::Steps);
    }

    pub(super) fn idle(&self) -> &Arc<Idle> {
        &self.idle
    }

    pub(super) fn record_failure(&mut self) {
        self.failed = Some(self.position());
    }

    /// If the case is hung, stops it and returns the failure.
    pub(super) fn find_hang(&mut self) -> Option<String> {
        let begun = self.steps.steps_begun();
        if begun != self.seen.0 {
            self.record_progress(begun);
        }
        if let Some(runtime) = &self.runtime
            && self.probe.is_empty()
            && self.idle.is_long()
        {
            self.probe.spawn_on(async { tokio::time::sleep(PROBE_SLEEP).await }, runtime);
        }

        let why = if matches!(self.probe.try_join_next(), Some(Ok(()))) {
            "it is waiting for something that will never happen".to_owned()
        } else if self.idle.times() - self.sleeps > MAX_PARKS {
            "time is passing, but it starts no new step".to_owned()
        } else if self.seen.1.elapsed() > self.timeout {
            format!("it has started no step for {:?}", self.timeout)
        } else {
            return None;
        };

        self.steps.end();
        let hang = format!("`{}` hangs: {why}; it is {}", self.case.name, self.position());
        Some(self.panics.describe(&hang))
    }

    /// Adds the name of the case and its current step to the message of a failure.
    pub(super) fn explain(&self, message: &str) -> String {
        let codes = match &*self.steps.codes() {
            "" => String::new(),
            codes => format!(" ({codes})"),
        };
        let position = self.failed.clone().unwrap_or_else(|| self.position());
        format!("{message}\n`{}` failed{codes}; it was {position}", self.case.name)
    }

    fn position(&self) -> String {
        match self.stage {
            Stage::Setup => "in its setup, the closure that creates the subject".to_owned(),
            Stage::Measuring => "measuring the store's latency, before its first step".to_owned(),
            Stage::Steps => self.steps.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn long_park_is_a_hang_only_if_virtual_time_has_nothing_else_to_reach() {
        let runtime =
            Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let mut watchdog = Watchdog::new(crate::cases::all().into_iter().next().unwrap());
        watchdog.watch_runtime(runtime.handle());
        *locked(&watchdog.idle.since) = Instant::now().checked_sub(2 * IDLE_TIMEOUT);
        assert_eq!(watchdog.find_hang(), None);

        // The thread gets the CPU again.
        runtime.block_on(async { tokio::time::sleep(STEP_TIMEOUT).await });
        assert_eq!(watchdog.find_hang(), None);

        runtime.block_on(async { tokio::time::sleep(PROBE_SLEEP).await });
        assert!(watchdog.find_hang().unwrap().contains("will never happen"));
    }
}
