//! The stores that the suite itself is tested on: correct ones, and mutants with one injected bug
//! each. Each test binary sets `PACE` to select real or virtual time.

pub(crate) mod batch_mutants;
pub mod blind_mutants;
pub(crate) mod coalescing_mutants;
pub(crate) mod data_mutants;
pub(crate) mod exclusive_lock_mutants;
pub(crate) mod path_mutants;
pub(crate) mod shared_lock_mutants;
pub(crate) mod unusual;
pub(crate) mod value_mutants;
pub(crate) mod verdict;

use std::fmt::Debug;
use std::future::ready;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

pub(crate) use lock_testkit::cases::named as case;
use lock_testkit::{Pace, Subject, cases, check};
use verdict::Verdict;

use crate::PACE;

/// Asserts that the case named `by` catches a mutant.
fn assert_caught<F>(bug: F, by: &str, subject: fn(Option<F>) -> Subject)
where
    F: Copy + Debug + Send + 'static,
{
    // This case takes fewer leases on a slow store, and under load every store seems slow.
    let pace = if by == "e1_2000_leases_at_once_are_all_kept" { Pace::Paused } else { PACE };
    let assert = || match verdict::run_mutant(pace, case(by), bug, subject) {
        Some((Verdict::Assertion, _)) => {}
        // Cases that take minutes run only in virtual time, unless they are explicitly enabled.
        Some((Verdict::Skipped, why)) if pace == Pace::Real && why.contains("real time") => {}
        Some((how, why)) => panic!("{by} does not catch {bug:?} with an assertion: {how:?}, {why}"),
        None => panic!("{by} does not catch {bug:?}"),
    };
    if by == "random_schedules_match_the_model" {
        verdict::with_fixed_schedules(PACE, assert);
    } else {
        assert();
    }
}

/// Asserts that a correct store passes every case.
pub(crate) fn assert_passes(
    name: &'static str,
    subject: impl Fn() -> Subject + Send + Sync + 'static,
) {
    let failed = failures(name, subject);
    assert!(failed.is_empty(), "{name} is correct, but fails:\n{}", failed.join("\n"));
}

/// Runs every case, and describes each one that fails.
pub(crate) fn failures(
    name: &'static str,
    subject: impl Fn() -> Subject + Send + Sync + 'static,
) -> Vec<String> {
    // In real time, cases spend most of their time sleeping.
    let threads = if PACE == Pace::Real { 24 } else { 1 };
    let all = cases::all();
    let next = AtomicUsize::new(0);
    let failed = Mutex::new(Vec::new());
    let subject = Arc::new(subject);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(case) = all.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let subject = Arc::clone(&subject);
                    if let Err(panic) = check(name, PACE, *case, move || ready(subject())) {
                        let why = panic.downcast_ref::<String>().and_then(|why| why.lines().next());
                        failed.lock().unwrap().push(format!(
                            "{}: {}",
                            case.name,
                            why.unwrap_or("")
                        ));
                    }
                }
            });
        }
    });
    failed.into_inner().unwrap()
}
