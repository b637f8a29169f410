//! Runs one case of the client suite on a freshly started store.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Instant;

use tokio::runtime::Builder;

use super::cases::{self, Body};
use super::slow_link;
use super::store::{Store, Verdict, time_limit};
use super::subject::ClientSubject;
use crate::base::failure::Panics;
use crate::base::pace::Pace;
use crate::base::soak::is_soak;
use crate::base::stalls::Stalls;
use crate::running::{CaseReport, Outcome, report};

/// Runs the named case and records its outcome. `suite` is the module path of the calling test.
///
/// # Panics
///
/// Panics if the case fails or hangs.
pub fn run<S: 'static>(
    suite: &'static str,
    pace: Pace,
    case: &'static str,
    subject: ClientSubject<S>,
) {
    // Test names do not include the crate.
    let test = suite.split("::").skip(1).chain([case]).collect::<Vec<_>>().join("::");
    let started = Instant::now();
    let report = play(test, pace, case, subject);
    report::record(suite, case, report, started.elapsed(), table(case).len());
}

/// Runs the named case and returns its outcome. Meant for tests of the suite itself.
///
/// `test` is the name of the calling test. A process case runs that test again in each child
/// process, where this function plays the child's part and never returns.
///
/// # Errors
///
/// Returns the panic payload if the case fails or hangs.
pub fn check<S: 'static>(
    test: &str,
    pace: Pace,
    case: &'static str,
    subject: ClientSubject<S>,
) -> std::thread::Result<Outcome> {
    play(test.to_owned(), pace, case, subject).into_outcome()
}

/// Returns the cases of the suite that this one belongs to.
fn table(case: &str) -> &'static [(&'static str, Body)] {
    if slow_link::ALL.iter().any(|(name, _)| *name == case) { slow_link::ALL } else { cases::ALL }
}

fn play<S: 'static>(
    test: String,
    pace: Pace,
    case: &'static str,
    subject: ClientSubject<S>,
) -> CaseReport {
    #[cfg(all(unix, feature = "processes"))]
    super::processes::take_over_if_child(&subject.registry);

    let pins = subject.pins.clone().in_virtual_time(pace == Pace::Paused);
    let all: Vec<_> = cases::ALL.iter().chain(slow_link::ALL).map(|(name, _)| *name).collect();
    let result = supervised(test, pace, case, subject).map(Result::err);
    CaseReport::new(result).pinned(&pins, case, &all)
}

/// Runs a case on its own thread. Cases time out by themselves, which lets them clean up; this
/// watchdog is for a backend or hook that blocks the thread.
fn supervised<S: 'static>(
    test: String,
    pace: Pace,
    case: &'static str,
    subject: ClientSubject<S>,
) -> std::thread::Result<Verdict> {
    let found = table(case).iter().find(|(name, _)| *name == case);
    let (_, body) = found.unwrap_or_else(|| panic!("the client suite has no case `{case}`"));

    // Nothing is ever sent: the channel closes when the thread ends.
    let (running, ended) = channel::<()>();
    let thread = std::thread::Builder::new().name(case.into()).spawn(move || {
        let _running = running;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a tokio runtime");
        let load_divisor = if is_soak() { 1 } else { subject.load_divisor };
        let server = runtime.block_on(subject.start());
        // The server's destructor may need the runtime.
        let _context = runtime.enter();

        let prefix = format!("{:08x}/", fastrand::u32(..));
        let background = runtime.handle().clone();
        let stalls = Stalls::default();
        let store = Store { server, background, pace, stalls, load_divisor, prefix, test };
        // The store is dropped while unwinding, which lets a server print its log.
        Panics::catch(move || body(&{ store }))
    });
    let thread = thread.expect("a thread for the case");

    let limit = 2 * time_limit();
    if ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
        return Err(report::failure(format!("`{case}` did not finish within {limit:?}")));
    }
    thread.join()?
}
