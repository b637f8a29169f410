//! Runs a conformance case against a mutant.

use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use lock_testkit::{Case, Outcome, Pace, Subject, check};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::yield_now;

/// How a case reacted to a mutant, unless it passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// An assertion failed.
    Assertion,
    /// The case timed out.
    Watchdog,
    /// The case was skipped.
    Skipped,
}

/// Lets other tasks run between two steps of a request, as network latency would.
pub(crate) async fn between_steps() {
    match Handle::current().runtime_flavor() {
        // Sleeping would not do, because paused time does not advance while other tasks are busy.
        RuntimeFlavor::CurrentThread => yield_now().await,
        // On a single core, `yield_now` would not give the other threads a chance to run.
        _ => tokio::time::sleep(Duration::from_millis(1)).await,
    }
}

/// Runs a case against a mutant. Returns `None` if the case passes.
pub(crate) fn run_mutant<F: Copy + Send + 'static>(
    pace: Pace,
    case: Case,
    bug: F,
    subject: fn(Option<F>) -> Subject,
) -> Option<(Verdict, String)> {
    let panic = match check("mutant", pace, case, move || async move { subject(Some(bug)) }) {
        Ok(Outcome::NotShown(why)) => return Some((Verdict::Skipped, why)),
        Ok(_) => return None,
        Err(panic) => panic,
    };
    let text = match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => panic.downcast::<&str>().map_or_else(|_| "?".into(), |text| (*text).into()),
    };
    let hangs = text.contains("` hangs: ");
    Some((if hangs { Verdict::Watchdog } else { Verdict::Assertion }, text))
}

/// Runs the body of a test that expects the random schedules to catch a mutant.
///
/// Some mutants survive hundreds of schedules, so the verdict must not depend on a fresh seed, or
/// on how many schedules fit in ten seconds of real time. Only the environment selects the
/// schedules, so in those cases the test runs in a child process, with the default seed and count.
pub(crate) fn with_fixed_schedules(pace: Pace, body: impl FnOnce()) {
    const SEED: &str = "LOCK_TESTKIT_SEED";
    const COUNT: &str = "LOCK_TESTKIT_SCHEDULES";

    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    if !is_set(SEED) && (pace == Pace::Paused || is_set(COUNT)) {
        return body();
    }
    let mut child = Command::new(env::current_exe().unwrap());
    child.args(["--exact", thread::current().name().unwrap()]);
    let output = child.env_remove(SEED).env(COUNT, "1000").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed;"), "{printed}");
}
