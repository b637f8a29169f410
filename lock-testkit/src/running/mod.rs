//! Runs one case under a watchdog, and reruns it after a timing failure.

mod attempt;
pub(crate) mod report;
pub(crate) mod setup;
mod speed;
mod watchdog;

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lock_core::__private::locked;

pub use report::{CaseReport, Outcome};

use crate::base::failure;
use crate::base::pace::Pace;
use crate::base::tier::Tier;
use crate::case::Case;
use crate::cases::NAMES;
use crate::subject::Subject;
use attempt::{Failed, Finished, Runner, SubjectFactory};
use watchdog::Watchdog;

/// How often the watchdog checks whether a case hangs.
const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of reruns after timing failures.
const MAX_RERUNS: usize = 3;

/// The families of cases that test how the store treats data. They run only across both providers,
/// because a run on one would just repeat their many requests.
const ABOUT_DATA: [&str; 3] = ["long_ttls", "similar_keys", "list_pages"];

/// Runs one case of a suite on fresh subjects, with a watchdog, and records the outcome.
///
/// The [`conformance!`](crate::conformance) macro calls this in the test of every case.
///
/// # Panics
///
/// Panics if the case fails or times out.
///
/// # Examples
///
/// ```
/// use lock_memory::MemoryProvider;
/// use lock_testkit::{Pace, Subject, cases, run};
///
/// for case in cases::all().into_iter().take(3) {
///     run("mine", Pace::Paused, case, || async { Subject::new(MemoryProvider::new()) });
/// }
/// ```
pub fn run<F, S>(suite: &'static str, pace: Pace, case: Case, subject: F)
where
    F: Fn() -> S + Send + 'static,
    S: Future<Output = Subject> + 'static,
{
    let started = Instant::now();
    let report = check_in_detail(suite, pace, case, subject);
    report::record(suite, case.name, report, started.elapsed(), NAMES.len());
}

/// Runs one case and returns its outcome instead of panicking. Use it to test the suite itself.
///
/// # Errors
///
/// Returns the panic payload of the case or the watchdog.
///
/// # Examples
///
/// ```
/// use lock_memory::MemoryProvider;
/// use lock_testkit::{Outcome, Pace, Subject, cases, check};
///
/// let case = cases::all().remove(0);
/// let subject = || async { Subject::new(MemoryProvider::new()) };
/// let result = check("mine", Pace::Paused, case, subject);
/// assert_eq!(result.unwrap(), Outcome::Shown);
/// ```
pub fn check<F, S>(
    suite: &'static str,
    pace: Pace,
    case: Case,
    subject: F,
) -> std::thread::Result<Outcome>
where
    F: Fn() -> S + Send + 'static,
    S: Future<Output = Subject> + 'static,
{
    check_in_detail(suite, pace, case, subject).into_outcome()
}

/// Like [`check`], but returns the full report and prints nothing.
pub fn check_in_detail<F, S>(suite: &'static str, pace: Pace, case: Case, subject: F) -> CaseReport
where
    F: Fn() -> S + Send + 'static,
    S: Future<Output = Subject> + 'static,
{
    supervise(suite, pace, case, Box::new(move || Box::pin(subject())))
}

/// A message from a case's thread to its supervisor.
enum Progress {
    Rerun(String),
    Done(Result<Finished, String>),
}

/// Runs a case on its own thread, and abandons it if it hangs.
fn supervise(suite: &'static str, pace: Pace, case: Case, subject: SubjectFactory) -> CaseReport {
    let watchdog = Arc::new(Mutex::new(Watchdog::new(case)));
    let watching = Arc::clone(&watchdog);
    let (progress, updates) = channel();
    let spawned = std::thread::Builder::new().name(case.name.into()).spawn(move || {
        let runner = Runner { suite, pace, case, subject, watchdog: &watching };
        let _ = progress.send(Progress::Done(alone_and_across(&runner, &progress)));
    });
    let thread = spawned.expect("failed to spawn a thread for the case");

    let mut reruns = Vec::new();
    let finished = loop {
        let update = updates.recv_timeout(WATCHDOG_INTERVAL);
        let mut watchdog = locked(&watchdog);
        match update {
            Ok(Progress::Rerun(message)) => reruns.push(message),
            Ok(Progress::Done(finished)) => {
                break finished.map_err(|message| watchdog.explain(&message));
            }
            Err(RecvTimeoutError::Timeout) => {
                if let Some(hang) = watchdog.find_hang() {
                    break Err(hang);
                }
            }
            Err(RecvTimeoutError::Disconnected) => {
                let panic = thread.join().err();
                let why = panic.as_deref().map_or("it has no outcome", failure::message);
                break Err(format!("the case's thread exited: {why}"));
            }
        }
    };

    let watchdog = locked(&watchdog);
    let lacked_another = finished.as_ref().is_ok_and(|finished| !finished.has_another);
    let report = |result| CaseReport {
        result,
        lacked_another,
        reruns,
        resent: watchdog.resends().count(),
        repeated_setups: watchdog.repeated_setups().to_vec(),
    };
    match finished {
        Ok(Finished { skip, pins, .. }) => {
            let all: Vec<_> = NAMES.iter().map(|(_, name)| *name).collect();
            let pins = pins.in_virtual_time(pace == Pace::Paused);
            report(Ok(skip)).pinned(&pins, case.name, &all)
        }
        Err(message) => report(Err(report::failure(message))),
    }
}

/// Which of the subject's providers a run uses.
#[derive(Clone, Copy, PartialEq)]
enum Providers {
    One,
    Both,
}

/// Runs a case on one provider and, if the subject has a second one, again across both.
fn alone_and_across(runner: &Runner<'_>, progress: &Sender<Progress>) -> Result<Finished, String> {
    let family = NAMES.iter().find(|(_, name)| *name == runner.case.name);
    let runs_alone = family.is_none_or(|(family, _)| Tier::current().runs_alone(family));
    let is_about_data = family.is_some_and(|(family, _)| ABOUT_DATA.contains(family));
    if is_about_data || runner.pace == Pace::Real && !runs_alone {
        return with_reruns(runner, Providers::Both, progress);
    }

    let alone = with_reruns(runner, Providers::One, progress)?;
    if alone.skip.is_none() && alone.has_another {
        return with_reruns(runner, Providers::Both, progress);
    }
    Ok(alone)
}

fn with_reruns(
    runner: &Runner<'_>,
    providers: Providers,
    progress: &Sender<Progress>,
) -> Result<Finished, String> {
    let across = providers == Providers::Both;
    let mut outcome = runner.run_once(across, None);
    for _ in 0..MAX_RERUNS {
        let Err(Failed { message, needs_unit: Some(unit), .. }) = &outcome else { break };
        let message = format!("{message} (rerun with a unit of {unit:.1?})");
        let _ = progress.send(Progress::Rerun(message));
        outcome = runner.run_once(across, Some(*unit));
    }
    outcome.or_else(|failed| failed.too_slow.map(|skipped| *skipped).ok_or(failed.message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::tier::NEED_ONE_PROVIDER;

    #[test]
    fn families_that_get_special_treatment_exist() {
        for wanted in ABOUT_DATA.iter().chain(&NEED_ONE_PROVIDER) {
            assert!(NAMES.iter().any(|(family, _)| family == wanted), "{wanted}");
        }
    }
}
