//! Detects a hanging case and reports where it is stuck.

use std::any::Any;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::report;
use crate::Subject;
use crate::case::Case;
use crate::steps::StepTracker;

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

/// In virtual time, a runtime that is idle for this long is waiting for something that will never
/// happen.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How many times a runtime's thread has parked, and since when it has been parked.
#[derive(Default)]
pub(super) struct Idle {
    since: Mutex<Option<Instant>>,
    times: AtomicU64,
}

impl Idle {
    pub(super) fn set(&self, sleeps: bool) {
        *self.since.lock().unwrap_or_else(PoisonError::into_inner) = sleeps.then(Instant::now);
        self.times.fetch_add(u64::from(sleeps), Ordering::Relaxed);
    }

    fn is_long(&self) -> bool {
        let since = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        since.is_some_and(|since| since.elapsed() > IDLE_TIMEOUT)
    }

    fn times(&self) -> u64 {
        self.times.load(Ordering::Relaxed)
    }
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
    steps: Arc<StepTracker>,
    /// Where the case was when it failed, saved because the runner then takes more steps to measure
    /// the store.
    failed: Option<String>,
}

impl Watchdog {
    pub(super) fn new(case: Case) -> Self {
        let (idle, steps) = (Arc::default(), Arc::default());
        let seen = (0, Instant::now());
        Self { case, timeout: STEP_TIMEOUT, seen, sleeps: 0, idle, steps, failed: None }
    }

    /// Starts watching one run of the case.
    pub(super) fn begin(&mut self, subject: &Subject) {
        self.timeout = match subject.is_virtual() {
            true => STEP_TIMEOUT * 5,
            false => {
                STEP_TIMEOUT.max(subject.units(STEP_TIMEOUT_UNITS))
                    + subject.lateness() * MAX_EXPIRIES_PER_STEP
            }
        };
        (self.seen, self.sleeps) = ((0, Instant::now()), self.idle.times());
        self.steps = Arc::clone(subject.steps());
        self.failed = None;
    }

    pub(super) fn idle(&self) -> &Arc<Idle> {
        &self.idle
    }

    pub(super) fn record_failure(&mut self) {
        self.failed = Some(self.steps.to_string());
    }

    /// If the case is hung, stops it and returns the failure.
    pub(super) fn find_hang(&mut self) -> Option<Box<dyn Any + Send>> {
        let begun = self.steps.steps_begun();
        if begun != self.seen.0 {
            (self.seen, self.sleeps) = ((begun, Instant::now()), self.idle.times());
        }
        let why = if self.idle.is_long() {
            "it is waiting for something that will never happen".to_owned()
        } else if self.idle.times() - self.sleeps > MAX_PARKS {
            "time is passing, but it starts no new step".to_owned()
        } else if self.seen.1.elapsed() > self.timeout {
            format!("it has started no step for {:?}", self.timeout)
        } else {
            return None;
        };
        self.steps.end();
        let (case, steps) = (self.case.name, &self.steps);
        Some(report::failure(format!("`{case}` hangs: {why}; it is {steps}")))
    }

    /// Adds the name of the case and its current step to the message of a failure. The panic hook
    /// has already printed the original message.
    #[allow(clippy::print_stderr, reason = "libtest shows it with the message")]
    pub(super) fn explain(&self, panic: Box<dyn Any + Send>) -> Box<dyn Any + Send> {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let Some(text) = text.or(panic.downcast_ref::<&str>().copied()) else { return panic };
        let (case, steps) = (self.case.name, &self.steps);
        let codes = match &*steps.codes() {
            "" => String::new(),
            codes => format!(" ({codes})"),
        };
        let location = self.failed.clone().unwrap_or_else(|| steps.to_string());
        let context = format!("`{case}` failed{codes}; it was {location}");
        eprintln!("{context}");
        Box::new(format!("{text}\n{context}"))
    }
}
