//! Runs a case once, and decides whether a failure can be blamed on timing.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use super::watchdog::Watchdog;
use super::{Pace, report, speed};
use crate::Subject;
use crate::case::Case;
use crate::pins::Pins;
use crate::skip::{Skip, SkipKind};
use crate::steps::StepTracker;
use crate::subject::RunState;

/// Creates a fresh subject. Boxing it means the runner is compiled once rather than once per test.
pub(super) type SubjectFactory = Box<dyn Fn() -> Pin<Box<dyn Future<Output = Subject>>> + Send>;

/// A case of a suite, ready to be run any number of times.
pub(super) struct Runner<'a> {
    pub(super) suite: &'static str,
    pub(super) pace: Pace,
    pub(super) case: Case,
    pub(super) subject: SubjectFactory,
    pub(super) watchdog: &'a Mutex<Watchdog>,
}

/// A run that passed or was skipped.
pub(super) struct Finished {
    pub(super) skip: Option<Skip>,
    pub(super) pins: Pins,
    pub(super) has_another: bool,
}

impl Finished {
    fn of(subject: &Subject) -> Self {
        let (skip, pins) = (subject.skipped(), subject.pins().clone());
        Self { skip, pins, has_another: subject.has_another() }
    }
}

pub(super) struct Failed {
    pub(super) panic: Box<dyn Any + Send>,
    /// The time unit to rerun with, if this was a timing failure.
    pub(super) needs_unit: Option<Duration>,
    /// If no unit fits both the latency and the provider's TTLs, the skip to report when reruns do
    /// not help.
    pub(super) too_slow: Option<Box<Finished>>,
}

impl Failed {
    fn without_rerun(panic: Box<dyn Any + Send>) -> Self {
        Self { panic, needs_unit: None, too_slow: None }
    }
}

impl Runner<'_> {
    /// Runs the case on a fresh subject and runtime, using both providers if `across` is set.
    pub(super) fn run_once(
        &self,
        across: bool,
        unit: Option<Duration>,
    ) -> Result<Finished, Failed> {
        let runtime = self.pace.runtime(self.case, self.watchdog().idle());
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            runtime.block_on(async { self.execute(self.prepare(across, unit).await).await })
        }));
        runtime.shutdown_timeout(Duration::from_secs(1));
        outcome.unwrap_or_else(|panic| Err(Failed::without_rerun(panic)))
    }

    async fn prepare(&self, across: bool, needed: Option<Duration>) -> Subject {
        let (pace, subject) = (self.pace, (self.subject)().await);
        let latency = match pace {
            Pace::Real => speed::latency(self.suite, &subject).await,
            Pace::Paused => speed::measured(&subject).await,
        };
        let steps = StepTracker::of(self.case.name, across);
        let min_unit = speed::min_unit(latency).max(needed.unwrap_or_default());
        let subject = subject.during(RunState { pace, latency, min_unit, across, ..steps.into() });
        self.watchdog().begin(&subject);
        subject.check_clock().await;
        subject
    }

    async fn execute(&self, subject: Subject) -> Result<Finished, Failed> {
        let lateness = (self.pace == Pace::Real).then(speed::Lateness::watch);
        let outcome = catch_panic((self.case.body)(&subject)).await;
        if outcome.is_err() || subject.violation().is_some() {
            self.watchdog().record_failure();
        }
        let failed = match outcome {
            Ok(()) => None,
            Err(panic) if subject.is_exact() || !subject.is_sensitive_to_delays() => {
                Some(Failed::without_rerun(panic))
            }
            Err(panic) => Some(self.blame_timing(&subject, lateness, panic).await),
        };
        // Checked last, because requests that were in flight at the panic may since have completed.
        match (subject.violation(), failed) {
            (None, None) => Ok(Finished::of(&subject)),
            (None, Some(failed)) => Err(failed),
            (Some(violation), failed) => {
                // The panic hook has already printed the message of the case.
                let violation = report::failure(format!("safety violation: {violation}"));
                let Some(Failed { panic, .. }) = failed else {
                    return Err(Failed::without_rerun(violation));
                };
                let [first, second] = [&*panic, &*violation].map(report::message);
                Err(Failed::without_rerun(Box::new(format!("{first}\n{second}"))))
            }
        }
    }

    /// Measures the store and the machine after a failure that delays could have caused.
    async fn blame_timing(
        &self,
        subject: &Subject,
        lateness: Option<speed::Lateness>,
        panic: Box<dyn Any + Send>,
    ) -> Failed {
        let latency = speed::measured(subject).await;
        let too_slow = (speed::min_unit(latency) > subject.max_unit()).then(|| {
            let failure = report::one_line(report::message(&*panic));
            let reason = format!(
                "a round trip of {latency:.0?} is too long for the provider's TTLs ({failure})"
            );
            subject.skip(SkipKind::Slow, reason);
            Finished::of(subject)
        });
        // Paused time has no stalls.
        let needs_unit = lateness.and_then(|lateness| {
            speed::record_latency(self.suite, latency);
            speed::unit_after_delays(subject, latency, lateness.worst())
        });
        Failed { panic, needs_unit, too_slow: too_slow.map(Box::new) }
    }

    fn watchdog(&self) -> MutexGuard<'_, Watchdog> {
        self.watchdog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs a future and catches its panic.
async fn catch_panic(
    mut future: Pin<Box<dyn Future<Output = ()> + '_>>,
) -> std::thread::Result<()> {
    poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
        Ok(Poll::Pending) => Poll::Pending,
        Ok(Poll::Ready(())) => Poll::Ready(Ok(())),
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}
