//! Runs one factory case on a fresh subject and runtime, with a timeout.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use tokio::runtime::Builder;

use super::panics;
use super::subject::FactorySubject;
use crate::base::failure::Panics;
use crate::case::Case;
use crate::running::{CaseReport, Outcome, report};

/// The timeout for a whole case. Each connection attempt also has a shorter one.
const CASE_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs one case of a suite on a fresh subject, with a watchdog, and records the outcome.
///
/// The [`factory_conformance!`](crate::factory_conformance) macro calls this in every test.
///
/// The first call installs a process-wide panic hook to detect panics in detached tasks. It also
/// calls the previous hook.
///
/// # Panics
///
/// Panics if the case fails, if a task that it spawned panics, or if it takes more than five
/// minutes.
///
/// # Examples
///
/// ```
/// use lock_testkit::{FactorySubject, factory};
///
/// factory::run("mine", factory::cases::all().remove(0), || async {
///     FactorySubject::new(lock_memory::factory(), "memory://shared")
/// });
/// ```
pub fn run<F, S>(suite: &'static str, case: Case<FactorySubject>, subject: F)
where
    F: FnOnce() -> S + Send + 'static,
    S: Future<Output = FactorySubject>,
{
    let started = Instant::now();
    let report = supervise(case, subject);
    let total = super::cases::all().len();
    report::record(suite, case.name, report, started.elapsed(), total);
}

/// Runs one case and returns its outcome instead of panicking. Use it to test the suite itself.
///
/// # Errors
///
/// Returns the panic payload of the case, a task that it spawned, or the watchdog.
///
/// # Examples
///
/// ```
/// use lock_testkit::{FactorySubject, factory};
///
/// let result = factory::check(factory::cases::all().remove(0), || async {
///     FactorySubject::new(lock_memory::factory(), "memory://shared")
/// });
/// assert!(result.is_ok());
/// ```
pub fn check<F, S>(case: Case<FactorySubject>, subject: F) -> std::thread::Result<Outcome>
where
    F: FnOnce() -> S + Send + 'static,
    S: Future<Output = FactorySubject>,
{
    supervise(case, subject).into_outcome()
}

fn supervise<F, S>(case: Case<FactorySubject>, subject: F) -> CaseReport
where
    F: FnOnce() -> S + Send + 'static,
    S: Future<Output = FactorySubject>,
{
    let (done, result) = channel();
    let thread = std::thread::Builder::new().name(case.name.into());
    let spawned = thread.spawn(move || {
        let _ = done.send(run_in_new_runtime(case, subject));
    });
    let thread = spawned.expect("failed to spawn a thread for the case");

    let finished = match result.recv_timeout(CASE_TIMEOUT) {
        Ok(outcome) => outcome,
        Err(RecvTimeoutError::Timeout) => {
            Err(report::failure(format!("`{}` did not finish within {CASE_TIMEOUT:?}", case.name)))
        }
        Err(RecvTimeoutError::Disconnected) => Err(thread
            .join()
            .err()
            .unwrap_or_else(|| Box::new("the case's thread exited without an outcome"))),
    };
    finished.unwrap_or_else(|panic| CaseReport::new(Err(panic)))
}

fn run_in_new_runtime<F, S>(
    case: Case<FactorySubject>,
    subject: F,
) -> std::thread::Result<CaseReport>
where
    F: FnOnce() -> S,
    S: Future<Output = FactorySubject>,
{
    static CASES: AtomicU64 = AtomicU64::new(0);
    let number = CASES.fetch_add(1, Ordering::Relaxed);
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).enable_all();
    let runtime = builder.on_thread_start(move || panics::record_for_case(number)).build();
    let runtime = runtime.expect("failed to build a tokio runtime");

    let outcome = Panics::catch(|| {
        runtime.block_on(async {
            let subject = subject().await;
            (case.body)(&subject).await;
            let all: Vec<_> = super::cases::all().iter().map(|case| case.name).collect();
            subject.report(case.name, &all)
        })
    });
    runtime.shutdown_timeout(Duration::from_secs(1));

    let panicked = panics::take_first(number);
    // Prefer the case's own failure, which is more informative.
    let outcome = outcome?;
    panicked.map_or(Ok(outcome), |panic| {
        Err(report::failure(format!(
            "tasks spawned by the factory should not panic (guarantee G5), but one did during \
             `{}`: {panic}",
            case.name
        )))
    })
}
