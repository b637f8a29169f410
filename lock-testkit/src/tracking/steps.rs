//! Tracks the current step of a case, so that a failure or a timeout can name it.

use std::fmt;
use std::panic::Location;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use lock_core::LockKey;
use lock_core::backend::Claim;

use crate::tracking::resend::Resends;

/// A case that sends this many requests without sleeping is assumed to be in an infinite loop.
const MAX_STEPS_WITHOUT_PAUSE: u32 = 1_000_000;

/// The steps that a case is currently running.
#[derive(Default)]
pub(crate) struct StepTracker {
    case: &'static str,
    across: bool,
    /// Whether the case has timed out.
    ended: AtomicBool,
    steps: Mutex<Steps>,
    resends: Arc<Resends>,
}

#[derive(Default)]
struct Steps {
    begun: u64,
    /// The number of requests since the case last slept.
    without_pause: u32,
    open: Vec<Step>,
    last: Option<Step>,
}

struct Step {
    number: u64,
    what: Action,
    at: &'static Location<'static>,
}

/// What a step does. It is only formatted on failure, because a case has thousands of steps.
pub(crate) enum Action {
    /// A request, with the name of the operation.
    Request(&'static str, Arc<Claim>),
    /// A request for a key's value, with the name of the operation.
    Value(&'static str, LockKey),
    /// A request for a page of the keys with a prefix.
    List(String),
    Pass(Duration),
}

/// Formats the owner and the key of a claim for messages.
pub(crate) struct Owner<'a>(pub(crate) &'a Claim);

/// Parses the codes of guarantees, bug patterns and faults at the start of a case name. `label` is
/// the word to put before the code of a guarantee.
pub(crate) fn codes(case: &str, label: &str) -> Vec<String> {
    let id = |part: &str| {
        let letters = part.trim_end_matches(|c: char| c.is_ascii_digit());
        let number = part.strip_prefix(letters).filter(|number| !number.is_empty())?;
        match letters.strip_prefix('b') {
            Some(kind) if kind.len() == 1 => Some(format!("bug B-{}{number}", kind.to_uppercase())),
            _ if letters == "r" => Some(format!("fault R-{number}")),
            _ if letters.len() == 1 => Some(format!("{label} {}{number}", letters.to_uppercase())),
            _ => None,
        }
    };
    case.split('_').map_while(id).collect()
}

/// Finishes a step when dropped.
pub(crate) struct StepGuard {
    tracker: Arc<StepTracker>,
    number: u64,
}

impl StepTracker {
    pub(crate) fn of(case: &'static str, across: bool, resends: &Arc<Resends>) -> Arc<Self> {
        Arc::new(Self { case, across, resends: Arc::clone(resends), ..Self::default() })
    }

    pub(crate) fn resends(&self) -> &Arc<Resends> {
        &self.resends
    }

    /// Returns the codes in the case name, such as `guarantee E1, bug B-L35`.
    pub(crate) fn codes(&self) -> String {
        let mut codes = codes(self.case, "guarantee");
        codes.extend(self.across.then(|| "across two providers".to_owned()));
        codes.join(", ")
    }

    /// Makes the case panic at its next step, so that one stuck in a loop does not run forever.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }

    /// Returns the number of steps started so far.
    pub(crate) fn steps_begun(&self) -> u64 {
        self.steps.lock().unwrap_or_else(PoisonError::into_inner).begun
    }

    /// Starts a step at the caller's line. The step finishes when the guard is dropped.
    #[track_caller]
    pub(crate) fn step(self: &Arc<Self>, what: Action) -> StepGuard {
        assert!(!self.ended.load(Ordering::Relaxed), "the case timed out");
        let at = Location::caller();
        let mut steps = self.steps.lock().unwrap_or_else(PoisonError::into_inner);
        steps.begun += 1;
        steps.without_pause =
            if matches!(what, Action::Pass(_)) { 0 } else { steps.without_pause + 1 };
        assert!(
            steps.without_pause < MAX_STEPS_WITHOUT_PAUSE,
            "the case hangs in an endless loop of requests; the latest was {what}"
        );
        let step = Step { number: steps.begun, what, at };
        steps.open.push(step);
        StepGuard { tracker: Arc::clone(self), number: steps.begun }
    }
}

impl Drop for StepGuard {
    fn drop(&mut self) {
        let mut steps = self.tracker.steps.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = steps.open.iter().position(|step| step.number == self.number) {
            steps.last = Some(steps.open.swap_remove(at));
        }
    }
}

/// Lists the oldest running steps or, if there are none, the last finished one.
impl fmt::Display for StepTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps = self.steps.lock().unwrap_or_else(PoisonError::into_inner);
        let mut open: Vec<_> = steps.open.iter().collect();
        open.sort_by_key(|step| step.number);

        match (&open[..], &steps.last) {
            ([], None) => f.write_str("before its first step"),
            ([], Some(last)) => write!(f, "after {last}"),
            (open, _) => {
                for (number, step) in open.iter().take(4).enumerate() {
                    write!(f, "{}{step}", if number == 0 { "in " } else { "; in " })?;
                }
                match open.len() {
                    0..=4 => Ok(()),
                    more => write!(f, "; and in {} more", more - 4),
                }
            }
        }
    }
}

impl fmt::Display for Owner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "owner {} for `{}`", self.0.owner_token().fingerprint(), self.0.key())
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(operation, claim) => write!(f, "`{operation}` by {}", Owner(claim)),
            Self::Value(operation, key) => write!(f, "`{operation}` for `{key}`"),
            Self::List(prefix) => write!(f, "`list` for `{prefix}`"),
            Self::Pass(time) => write!(f, "sleeping for {time:?}"),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "step {}, {}, at {}:{}", self.number, self.what, self.at.file(), self.at.line())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_codes_from_case_name() {
        let of = |case| codes(case, "guarantee").join(", ");
        assert_eq!(of("e1_bl35_one_of_64_owners"), "guarantee E1, bug B-L35");
        assert_eq!(of("w3_r10_a_mute_connection"), "guarantee W3, fault R-10");
        assert_eq!(of("a_detached_lock_is_resumed_elsewhere"), "");
        assert_eq!(of("random_schedules_match_the_model"), "");
    }

    #[test]
    fn shows_running_steps_or_else_the_last_one() {
        let tracker = Arc::new(StepTracker::default());
        assert_eq!(tracker.to_string(), "before its first step");
        let first = tracker.step(Action::Pass(Duration::from_secs(1)));
        let second = tracker.step(Action::Pass(Duration::from_secs(2)));
        let both = tracker.to_string();
        assert!(both.starts_with("in step 1, sleeping for 1s, at "), "{both}");
        assert!(both.contains("; in step 2, sleeping for 2s, at "), "{both}");
        drop(second);
        assert!(!tracker.to_string().contains("2s"), "{tracker}");
        drop(first);
        assert!(tracker.to_string().starts_with("after step 1, sleeping for 1s, at "), "{tracker}");
    }
}
