//! A store may close idle connections, but it must reconnect.

use std::time::Duration;

use lock_testkit::{Pace, check_in_detail};

use super::stores::unusual::{self, Hook, Quirk};
use super::stores::{assert_passes, case};

const CLOSES_IDLE: Quirk = Quirk::ClosesIdle(Duration::from_secs(2));

#[test]
fn store_that_closes_idle_connections_passes() {
    assert_passes("idle", || unusual::subject(&[CLOSES_IDLE]));
}

/// The latency turns the safety monitor on, which must not take the first copy for lost.
#[test]
fn store_that_executes_a_request_and_then_disconnects_passes() {
    const SLOW: Quirk = Quirk::Slow(Duration::from_millis(2));
    const QUIRKS: &[Quirk] = &[CLOSES_IDLE, Quirk::ClosesAfterRequest, SLOW, Quirk::Has(Hook::Cut)];
    assert_passes("executes", || unusual::subject(QUIRKS));
}

#[test]
fn resends_are_counted() {
    let case = case("e4_bl3_a_stale_owner_cannot_touch_its_successor");
    let resent = |quirks: &'static [Quirk]| {
        check_in_detail("idle", Pace::Paused, case, || async { unusual::subject(quirks) }).resent
    };
    assert_eq!((resent(&[]), resent(&[CLOSES_IDLE])), (0, 1));
}

#[test]
fn store_that_always_disconnects_fails() {
    let subject = || async { unusual::subject(&[Quirk::ClosesIdle(Duration::ZERO)]) };
    let case = case("e1_one_of_two_owners_is_granted");
    let report = check_in_detail("always", Pace::Paused, case, subject);
    let message = report.result.unwrap_err().downcast::<String>().unwrap();
    assert!(message.contains("likely cause: a backend that does not reconnect"), "{message}");
    assert_eq!(report.resent, 9, "the client sends ten copies");
}
