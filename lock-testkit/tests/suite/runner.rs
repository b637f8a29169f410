//! Tests what the runner requires of a provider, and how it reports failures.

use std::assert_matches;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use lock_core::Capability;
use lock_core::backend::Prefixed;
use lock_core::clock::SystemClock;
use lock_memory::{Faults, MemoryProvider};
use lock_testkit::{Outcome, Pace, Subject, cases, check};

use super::stores::exclusive_lock_mutants::{bug::Bug, subject};
use super::stores::unusual::{self, Quirk};
use super::stores::{case, verdict};

#[test]
fn virtual_time_rejects_a_store_on_another_clock() {
    let store = || async { Subject::new(MemoryProvider::builder().clock(SystemClock).build()) };
    let rejection = check("mine", Pace::Paused, cases::all().remove(0), store).unwrap_err();
    let message = rejection.downcast::<String>().unwrap();
    assert!(message.contains("`ProviderInfo::with_clock`"), "{message}");
    assert!(check("mine", Pace::Real, cases::all().remove(0), store).is_ok());
}

#[test]
fn capabilities_must_be_declared_exactly() {
    let case = case("bl38_capabilities_are_the_expected_ones");
    assert!(check("mine", Pace::Paused, case, || async { subject(None) }).is_ok());

    for omitted in [Capability::List, Capability::Revoke, Capability::Values] {
        let declared = Capability::EVERY.iter().copied().filter(move |one| *one != omitted);
        let subject = move || {
            let declared = declared.clone();
            async {
                lock_testkit::Subject::new(lock_memory::MemoryProvider::new()).expects(declared)
            }
        };
        let message = check("mine", Pace::Paused, case, subject).unwrap_err();
        let message = message.downcast::<String>().unwrap();
        assert!(message.contains("but the provider has"), "{message}");
    }
}

#[test]
fn failure_names_the_guarantee_owner_key_and_line() {
    let case = case("e3_bl13_a_second_release_touches_nobody");
    let found = verdict::run_mutant(Pace::Paused, case, Bug::ReleaseByAnyone, subject);
    let (_, text) = found.expect("a failure");
    assert!(text.starts_with("expected `NotHeld`, because this owner does not hold"), "{text}");
    for part in [
        "(guarantee E3, bug B-L13)",
        "owner #",
        "/k` got Released",
        "owner.rs:",
        "`e3_bl13_a_second_release_touches_nobody` failed",
        "`release` by owner #",
    ] {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
}

/// Each wrapper must pass the declaration on, or the subject would expect punctual leases.
#[test]
fn declared_timing_is_the_default_and_setters_override_it() {
    const LATE: Duration = Duration::from_secs(3);
    let run = |quirk, adjust: fn(Subject) -> Subject| {
        let subject = move || async move {
            let store = Arc::clone(unusual::subject(&[quirk]).provider());
            let wrapped = Faults::new().around(Prefixed::new(store, "app/").unwrap());
            adjust(Subject::new(wrapped).with_permits_of_one())
        };
        check(
            "mine",
            Pace::Paused,
            case("e4_bl3_a_stale_owner_cannot_touch_its_successor"),
            subject,
        )
    };
    assert!(run(Quirk::Late(LATE), |subject| subject).is_ok());
    assert!(run(Quirk::Late(LATE), |subject| subject.late_by(Duration::ZERO)).is_err());
    assert!(run(Quirk::Coarse(LATE), |subject| subject).is_ok());
    assert!(run(Quirk::Coarse(LATE), |subject| subject.granularity(Duration::ZERO)).is_err());
}

#[test]
fn undeclared_lateness_is_named_as_the_likely_cause() {
    const QUIRKS: &[Quirk] =
        &[Quirk::Late(Duration::from_secs(3)), Quirk::Slow(Duration::from_millis(2))];
    let subject = || async { unusual::subject(QUIRKS).late_by(Duration::ZERO) };
    let case = case("e4_bl3_a_stale_owner_cannot_touch_its_successor");
    let text =
        check("mine", Pace::Paused, case, subject).unwrap_err().downcast::<String>().unwrap();
    assert!(text.contains("likely cause: leases that end later than declared"), "{text}");
}

#[test]
fn hanging_case_is_reported_promptly() {
    let subject = || async { Subject::new(MemoryProvider::new()).expire_with(|_| pending()) };
    let start = std::time::Instant::now();
    let hang = check("mine", Pace::Paused, case("expire_with_ends_a_lease"), subject).unwrap_err();
    let message = hang.downcast::<String>().unwrap();
    assert!(message.contains("waiting for something that will never happen"), "{message}");
    assert!(start.elapsed().as_secs() < 60, "reported after {:?}", start.elapsed());
}

#[test]
fn pins_reject_a_new_skip_a_stale_entry_and_an_unknown_case() {
    const NEEDS_A_HOOK: &str = "expire_with_ends_a_lease";
    const PASSES: &str = "e1_one_of_two_owners_is_granted";
    let run = |name, pins: &'static str| {
        let subject = move || async move { Subject::new(MemoryProvider::new()).pin_skips(pins) };
        check("mine", Pace::Paused, case(name), subject).map_err(|why| why.downcast::<String>())
    };
    let fails = |name, pins, expected| {
        let message = run(name, pins).unwrap_err().unwrap();
        assert!(message.contains(expected), "{message}");
    };
    let pins = "\u{feff}# no hook yet\r\nexpire_with_ends_a_lease # planned\r\n";
    assert_matches!(run(NEEDS_A_HOOK, pins), Ok(Outcome::NotShown(_)));
    assert_matches!(run(PASSES, pins), Ok(Outcome::Shown));
    fails(NEEDS_A_HOOK, "", "it needs `Subject::expire_with`, but `pin_skips` does not list it");
    fails(PASSES, PASSES, "remove it from the list");
    fails(PASSES, "e1_typo", "`e1_typo`, which is not a case");
}
