//! Assertions on values. A failure names the guarantee, what was expected and why, and the actual
//! value.

use std::fmt::Display;
use std::time::Duration;

use lock_core::{Error, ErrorKind, FencingToken};

use crate::base::failure::Cause;
use crate::subject::Subject;

/// Asserts that a fencing token is greater than an earlier token for the same key.
#[track_caller]
pub(in crate::cases) fn assert_grows(before: Option<FencingToken>, after: Option<FencingToken>) {
    // A store without fencing has no tokens.
    assert!(
        after > before || before.is_none() && after.is_none(),
        "guarantee F1: a new grant should have a greater fencing token than the key's previous \
         {before:?}, but got {after:?}"
    );
}

/// Asserts that an error has the given kind. `why` explains the expectation.
#[track_caller]
pub(in crate::cases) fn assert_kind(error: &Error, kind: ErrorKind, why: impl Display) {
    assert!(
        error.kind() == kind,
        "guarantee W3: expected `ErrorKind::{kind:?}` because {why}, but got {error:?}"
    );
}

impl Subject {
    /// Asserts that a reported remaining time is possible for a lease with this TTL.
    #[track_caller]
    pub(in crate::cases) fn assert_remaining(&self, left: Option<Duration>, ttl: Duration) {
        assert!(
            self.is_at_most(left, ttl),
            "guarantee T1: a lease granted for {ttl:?} should have at most {:?} left, but the \
             store reported {left:?}\n{}",
            self.max_remaining(ttl),
            Cause::LateExpiry
        );
    }
}
