//! Runs a case once, and decides whether a failure can be blamed on timing.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lock_core::__private::locked;
use tokio::runtime::{Builder, Runtime};

use super::setup::set_up;
use super::watchdog::{Idle, Stage, Watchdog};
use super::{report, speed};
use crate::base::failure::{Panics, catch_panic};
use crate::base::pace::Pace;
use crate::base::pins::Pins;
use crate::base::skip::{Skip, SkipKind};
use crate::case::Case;
use crate::subject::RunState;
use crate::subject::Subject;
use crate::tracking::steps::StepTracker;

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
        let skip = subject.skipped();
        let pins = subject.pins().clone();
        Self { skip, pins, has_another: subject.has_another() }
    }
}

pub(super) struct Failed {
    pub(super) message: String,
    /// The time unit to rerun with, if this was a timing failure.
    pub(super) needs_unit: Option<Duration>,
    /// If no unit fits both the latency and the provider's TTLs, the skip to report when reruns do
    /// not help.
    pub(super) too_slow: Option<Box<Finished>>,
}

impl Failed {
    fn without_rerun(message: String) -> Self {
        Self { message, needs_unit: None, too_slow: None }
    }
}

impl Runner<'_> {
    /// Runs the case on a fresh subject and runtime, using both providers if `across` is set.
    pub(super) fn run_once(
        &self,
        across: bool,
        unit: Option<Duration>,
    ) -> Result<Finished, Failed> {
        let panics = self.watchdog().begin_setup();
        panics.collect_on_this_thread();
        let runtime = build_runtime(self.pace, self.case, self.watchdog().idle(), panics.clone());
        self.watchdog().watch_runtime(runtime.handle());
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            runtime.block_on(async {
                let subject = self.set_up(&panics).await.map_err(Failed::without_rerun)?;
                self.execute(self.prepare(subject, across, unit).await, &panics).await
            })
        }));
        runtime.shutdown_timeout(Duration::from_secs(1));
        outcome.unwrap_or_else(|panic| Err(Failed::without_rerun(panics.describe(&*panic))))
    }

    /// Creates the subject. Paused time has no stalls, so a failure there is final.
    async fn set_up(&self, panics: &Panics) -> Result<Subject, String> {
        if self.pace == Pace::Real {
            return set_up(&self.subject, panics, |why| self.watchdog().repeat_setup(why)).await;
        }
        catch_panic(async { (self.subject)().await }).await.map_err(|panic| {
            format!("the setup failed, so nothing was tested: {}", panics.describe(&*panic))
        })
    }

    async fn prepare(&self, subject: Subject, across: bool, needed: Option<Duration>) -> Subject {
        let pace = self.pace;
        let across = across && subject.has_another();
        self.watchdog().enter(Stage::Measuring);
        let latency = match pace {
            Pace::Real => speed::latency(self.suite, &subject).await,
            Pace::Paused => speed::measured(&subject).await,
        };
        let steps = StepTracker::of(self.case.name, across, self.watchdog().resends());
        let min_unit = speed::min_unit(latency).max(needed.unwrap_or_default());
        let state = RunState { suite: self.suite, pace, latency, min_unit, across, ..steps.into() };
        let subject = subject.during(state);
        self.watchdog().begin(&subject);
        subject.check_clock().await;
        subject
    }

    async fn execute(&self, subject: Subject, panics: &Panics) -> Result<Finished, Failed> {
        let may_rerun = self.pace == Pace::Real && !self.case.blocks_its_runtime();
        let lateness = may_rerun.then(speed::Lateness::watch);
        let outcome = catch_panic((self.case.body)(&subject)).await;
        if outcome.is_err() || subject.violation().is_some() {
            self.watchdog().record_failure();
        }

        // Measuring the store sends further requests, so look at the latest ones first.
        let cause = subject.resends().take_cause().or(subject.likely_cause());
        let failed = match outcome.map_err(|panic| panics.describe(&*panic)) {
            Ok(()) => None,
            Err(message) if subject.is_exact() || !subject.is_sensitive_to_delays() => {
                Some(Failed::without_rerun(message))
            }
            Err(message) => Some(self.blame_timing(&subject, lateness, message).await),
        };

        // Checked last, because requests that were in flight at the panic may since have completed.
        let (mut failed, cause) = match (subject.violation(), failed) {
            (None, None) => return Ok(Finished::of(&subject)),
            (None, Some(failed)) => (failed, cause),
            (Some(violation), failed) => {
                let noticed = failed.map(|one| format!("\nthe case noticed: {}", one.message));
                let message = violation + &noticed.unwrap_or_default();
                (Failed::without_rerun(message), subject.likely_cause())
            }
        };

        if let Some(cause) = cause.map(|cause| cause.to_string())
            && !failed.message.contains(&cause)
        {
            failed.message = format!("{}\n{cause}", failed.message);
        }
        Err(failed)
    }

    /// Measures the store and the machine after a failure that delays could have caused.
    async fn blame_timing(
        &self,
        subject: &Subject,
        lateness: Option<speed::Lateness>,
        message: String,
    ) -> Failed {
        let latency = speed::measured(subject).await;
        let too_slow = (speed::min_unit(latency) > subject.max_unit()).then(|| {
            let failure = report::one_line(&message);
            let reason = format!(
                "a round trip of {latency:.0?} is too long for the provider's TTLs ({failure})"
            );
            subject.skip(SkipKind::Slow, reason);
            Finished::of(subject)
        });
        let needs_unit = lateness.and_then(|lateness| {
            speed::record_latency(self.suite, latency);
            speed::unit_after_delays(subject, latency, lateness.worst())
        });
        Failed { message, needs_unit, too_slow: too_slow.map(Box::new) }
    }

    fn watchdog(&self) -> MutexGuard<'_, Watchdog> {
        locked(self.watchdog)
    }
}

/// Builds a runtime. In virtual time, it updates `idle` whenever its thread parks or unparks.
fn build_runtime(pace: Pace, case: Case, idle: &Arc<Idle>, panics: Panics) -> Runtime {
    let parking = Arc::clone(idle);
    let unparking = Arc::clone(idle);

    match pace {
        Pace::Real if case.needs_one_thread() => Builder::new_current_thread().enable_all().build(),
        Pace::Real => Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .on_thread_start(move || panics.collect_on_this_thread())
            .build(),
        Pace::Paused => Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .on_thread_park(move || parking.record_park())
            .on_thread_unpark(move || unparking.record_unpark())
            .build(),
    }
    .expect("failed to build a tokio runtime")
}
