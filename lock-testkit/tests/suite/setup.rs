//! A failed setup is repeated, and is never blamed on a step of the case.

use std::sync::atomic::{AtomicUsize, Ordering};

use lock_core::clock::SystemClock;
use lock_memory::MemoryProvider;
use lock_testkit::{CaseReport, Pace, Subject, check_in_detail};

use super::stores::case;

/// Runs a case alone and across two providers. The numbered calls of its setup fail.
fn run(pace: Pace, fails: fn(usize) -> bool) -> CaseReport {
    let calls = AtomicUsize::new(0);
    check_in_detail("setup", pace, case("e1_one_of_two_owners_is_granted"), move || {
        let call = calls.fetch_add(1, Ordering::Relaxed);
        async move {
            assert!(!fails(call), "connecting timed out");
            let store = match pace {
                Pace::Real => MemoryProvider::builder().clock(SystemClock).build(),
                Pace::Paused => MemoryProvider::new(),
            };
            Subject::new(store.clone()).another(store)
        }
    })
}

#[test]
fn failed_setup_is_repeated_and_listed() {
    let report = run(Pace::Real, |call| call == 0);
    assert!(matches!(report.result, Ok(None)) && report.reruns.is_empty(), "{report:?}");
    assert_eq!(report.repeated_setups.len(), 1, "{report:?}");
    assert!(report.repeated_setups[0].starts_with("connecting timed out\nat "), "{report:?}");
}

/// The first run has taken steps by the time the second one connects.
#[test]
fn setup_that_keeps_failing_names_no_step() {
    for (pace, repeats) in [(Pace::Real, 2), (Pace::Paused, 0)] {
        let report = run(pace, |call| call > 0);
        assert_eq!(report.repeated_setups.len(), repeats, "{report:?}");
        let message = report.result.unwrap_err().downcast::<String>().unwrap();
        assert!(message.starts_with("the setup failed"), "{message}");
        assert!(message.contains("connecting timed out"), "{message}");
        assert!(!message.contains("step") && !message.contains("guarantee"), "{message}");
    }
}
