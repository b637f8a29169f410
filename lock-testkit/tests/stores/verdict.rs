//! Runs a conformance case against a mutant.

use std::time::Duration;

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
