//! Why a case was skipped.

use std::sync::Mutex;

use lock_core::__private::locked;

/// The cause of a skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum SkipKind {
    /// The subject lacks a capability or a hook. This is the only kind that is pinned, unless the
    /// list of pins is strict.
    Unsupported,
    /// The case tests optional behaviour that a hook or the `Batch` trait declares. Newer cases also
    /// use this for a missing capability, so that older lists of skips keep passing.
    OptIn,
    /// The case takes minutes, and `LOCK_TESTKIT_SLOW` is not set.
    Lengthy,
    /// The machine or the store was too slow for the case to prove anything.
    Slow,
    /// The situation that the case tests did not arise in this run.
    Inconclusive,
}

impl SkipKind {
    /// Returns the name used in the report file and in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unsupported => "unsupported",
            Self::OptIn | Self::Lengthy => "opt-in",
            Self::Slow => "slow",
            Self::Inconclusive => "inconclusive",
        }
    }
}

/// Why a case was skipped.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Skip {
    /// The cause.
    pub kind: SkipKind,
    /// A clause that can follow "skipped because".
    pub reason: String,
}

/// Records the skip of a running case.
#[derive(Default)]
pub(crate) struct SkipSlot(Mutex<Option<Skip>>);

impl SkipSlot {
    /// Keeps the first reason, except that a missing capability or hook replaces any other. A slow
    /// machine therefore cannot hide a skip from the pins.
    pub(crate) fn set(&self, kind: SkipKind, reason: impl Into<String>) {
        let mut slot = locked(&self.0);
        if slot.as_ref().is_none_or(|first| kind == SkipKind::Unsupported && first.kind != kind) {
            *slot = Some(Skip { kind, reason: reason.into() });
        }
    }

    pub(crate) fn get(&self) -> Option<Skip> {
        locked(&self.0).clone()
    }
}
