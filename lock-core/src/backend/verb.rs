//! Names for backend operations, used in events and fault injection.

use std::fmt;

/// An operation on a provider or one of its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Verb {
    /// Any acquire attempt, including those that set a fencing floor or register a waiter.
    TryAcquire,
    /// [`Lock::renew`](super::Lock::renew).
    Renew,
    /// [`Lock::release`](super::Lock::release).
    Release,
    /// [`FencingFloor::raise`](super::FencingFloor::raise).
    Raise,
    /// [`HandOver::hand_over`](super::HandOver::hand_over).
    HandOver,
    /// [`Inspect::inspect`](super::Inspect::inspect).
    Inspect,
    /// [`Hints::subscribe`](super::Hints::subscribe).
    Subscribe,
    /// [`Revoke::revoke`](super::Revoke::revoke).
    Revoke,
    /// [`Values::read_value`](super::Values::read_value).
    ReadValue,
    /// [`Values::swap_value`](super::Values::swap_value).
    WriteValue,
}

impl Verb {
    /// Returns a short name such as `try_acquire`, for use as a metric label.
    pub const fn name(self) -> &'static str {
        match self {
            Self::TryAcquire => "try_acquire",
            Self::Renew => "renew",
            Self::Release => "release",
            Self::Raise => "raise",
            Self::HandOver => "hand_over",
            Self::Inspect => "inspect",
            Self::Revoke => "revoke",
            Self::ReadValue => "read_value",
            Self::WriteValue => "write_value",
            Self::Subscribe => "subscribe",
        }
    }
}

impl fmt::Display for Verb {
    /// Writes the [`name`](Verb::name).
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
