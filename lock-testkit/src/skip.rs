//! Skipped cases: why a case was skipped, and which skips a suite expects.

use std::sync::{Arc, Mutex, PoisonError};

/// The cause of a skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum SkipKind {
    /// The subject lacks a capability or a hook. This is the only kind that can be pinned, because
    /// the others can change from run to run.
    Unsupported,
    /// The case runs only on request: it takes minutes and `LOCK_TESTKIT_SLOW` is not set, or it
    /// tests optional behaviour that a hook or the `Batch` trait declares.
    OptIn,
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
            Self::OptIn => "opt-in",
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
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if slot.as_ref().is_none_or(|first| kind == SkipKind::Unsupported && first.kind != kind) {
            *slot = Some(Skip { kind, reason: reason.into() });
        }
    }

    pub(crate) fn get(&self) -> Option<Skip> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The cases that a suite expects to skip for lack of a capability or hook. The default expects
/// nothing and accepts any skip.
#[derive(Clone, Default)]
pub(crate) struct Pins(Option<Arc<[String]>>);

impl Pins {
    /// Parses case names separated by whitespace. `#` starts a comment.
    pub(crate) fn parse(list: &str) -> Self {
        let list = list.trim_start_matches('\u{feff}'); // some Windows editors add a BOM
        let lines = list.lines().map(|line| line.split('#').next().unwrap_or_default());
        Self(Some(lines.flat_map(str::split_whitespace).map(str::to_owned).collect()))
    }

    /// Compares the result of one of the cases in `all` with the list.
    pub(crate) fn check(
        &self,
        case: &str,
        skip: Option<&Skip>,
        all: &[&str],
    ) -> Result<(), String> {
        let Some(pinned) = &self.0 else { return Ok(()) };
        if let Some(unknown) = pinned.iter().find(|name| !all.contains(&name.as_str())) {
            return Err(format!(
                "`pin_skips` lists `{unknown}`, which is not a case of this suite"
            ));
        }
        match (skip, pinned.iter().any(|name| name == case)) {
            (Some(Skip { kind: SkipKind::Unsupported, reason }), false) => Err(format!(
                "`{case}` was skipped because {reason}, but `pin_skips` does not list it; provide \
                 what is missing, or add the case to the list"
            )),
            (None, true) => Err(format!(
                "`{case}` passed, but `pin_skips` expects it to be skipped; remove it from the \
                 list"
            )),
            _ => Ok(()),
        }
    }
}
