//! Checks that random schedules alone catch mutants, and shrink each failure to a few steps.

use lock_testkit::{Pace, cases};

use super::stores::exclusive_lock_mutants::{bug::Bug, subject};
use super::stores::verdict::{self, Verdict};

/// A sample that spans the operations and their effects on other keys, waiters and owners.
const BUGS: [Bug; 12] = [
    Bug::AcquireSetsTheTtlLater,
    Bug::ConfirmingMints,
    Bug::HandOverGivesEverything,
    Bug::HandOverInTwoSteps,
    Bug::HandOverToUndoneOwner,
    Bug::OneLeasePerOwner,
    Bug::QueueIsAStack,
    Bug::ReleaseByTheFormerOwner,
    Bug::ReleaseForgetsTheQueue,
    Bug::RenewByOwner,
    Bug::RenewDeletesAndWrites,
    Bug::UndoFreesEverything,
];

#[test]
fn random_schedules_catch_mutants_in_a_few_steps() {
    verdict::with_fixed_schedules(Pace::Paused, assert_each_is_caught_in_a_few_steps);
}

fn assert_each_is_caught_in_a_few_steps() {
    let all = cases::all();
    let case = *all.iter().find(|case| case.name.starts_with("random_schedules")).unwrap();
    for bug in BUGS {
        let found = verdict::run_mutant(Pace::Paused, case, bug, subject);
        let Some((Verdict::Assertion, text)) = found else { panic!("{bug:?} was not caught") };
        let is_step = |line: &&str| line.trim_start().starts_with(|c: char| c.is_ascii_digit());
        let steps = text.lines().filter(is_step).count();
        assert!((2..=20).contains(&steps), "{bug:?} took {steps} steps to catch: {text}");
    }
}
