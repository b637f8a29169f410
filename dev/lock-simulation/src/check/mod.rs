//! Judges a history by `docs/guarantees.md`. Nothing here calls the client's code.

mod progress;
mod recipes;
mod safety;
mod served;

use std::fmt;
use std::time::Duration;

use crate::history::{History, Hit, Hold, Period, Time, meet};
use crate::scenario::{Fault, Scenario, Setup};

/// A rule of the checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// Incompatible holders never overlap, and permits respect their limits (E1, M1, P1, P3, L1).
    Exclusion,
    /// A later holder has a larger token (F1, L2).
    Tokens,
    /// The client trusts a lease for no longer than the store keeps it (G1).
    Validity,
    /// No update of a fenced value is lost, or made under an earlier lease (V1, V2).
    Values,
    /// The store reports a valid lease as lost only if it was revoked or its data is gone (T1, F1).
    FalseLoss,
    /// A release succeeds only if the lock was held until then (G4).
    Release,
    /// Work that has succeeded is repeated only for a cause that the manual admits (J1).
    Once,
    /// A replica never repeats its own success, even after the store has lost data (J1).
    Remembered,
    /// A served job starts no occurrence early, and no more often than its limit (J5, J6).
    Attempts,
    /// A replica whose attempt has failed leaves the retry to one that has not tried yet (J6).
    Turns,
    /// A paused job starts only requested attempts, and does not catch up on the pause (J5).
    Paused,
    /// Every occurrence is counted once, as succeeded, failed, missed or paused (J5).
    Accounted,
    /// A repeated request gets the stored response to its own payload (J7).
    Replay,
    /// A renewed lock survives an outage or a pause of half its TTL, and a slow store (G3, G6).
    Kept,
    /// A call does not fail while the store answers in time, and otherwise says why (T4, W3).
    Answered,
    /// A bounded wait ends within a second of its deadline (W1).
    Deadline,
    /// A key does not stay free while a healthy process waits for it (N1).
    Served,
    /// The store frees a key soon after a healthy process has stopped using it (G5, U1, Q1).
    Freed,
    /// In the end no call, task, lock or request slot is left (G5, S2).
    Leftovers,
    /// Nothing panics, even if the panic is caught.
    Calm,
}

/// A breach of a rule.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The rule.
    pub rule: Rule,
    pub(crate) at: Time,
    process: usize,
    text: String,
}

impl Violation {
    fn new(rule: Rule, at: Time, process: usize, text: String) -> Self {
        Self { rule, at, process, text }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rule, at, process, text } = self;
        write!(f, "{rule:?} is violated at {at:.3?}: p{process} {text}")
    }
}

/// A history, with the questions that several rules ask of it.
#[derive(Clone, Copy)]
struct Facts<'a> {
    setup: &'a Setup,
    faults: &'a [Fault],
    history: &'a History,
}

pub(crate) fn check(scenario: &Scenario, history: &History) -> Vec<Violation> {
    let facts = Facts { setup: &scenario.setup, faults: &scenario.faults, history };
    let mut found = Vec::new();
    safety::check(facts, &mut found);
    recipes::check(facts, &mut found);
    served::check(facts, &mut found);
    progress::check(facts, &mut found);
    found.sort_by_key(|violation| (violation.rule, violation.at));
    found
}

impl<'a> Facts<'a> {
    fn hits(self, process: usize, period: Period) -> impl Iterator<Item = &'a Hit> {
        let hits = self.history.hits.iter();
        hits.filter(move |hit| hit.process == process && meet(&hit.period, &period))
    }

    /// Whether a fault affected a process in a period.
    fn is_disturbed(self, process: usize, period: Period) -> bool {
        self.hits(process, period).next().is_some()
    }

    /// Returns the time from the first to the last effect of a fault on a process, within the
    /// `length` that precedes `end`. Responses that are merely slow do not count.
    fn outage(self, process: usize, end: Time, length: Duration) -> Duration {
        let start = end.saturating_sub(length);
        let hits =
            || self.hits(process, start..=end).filter(|hit| !hit.is_slow).map(|hit| &hit.period);
        let first = hits().map(Period::start).min().map_or(end, |first| start.max(*first));
        hits().map(Period::end).max().map_or(Duration::ZERO, |last| end.min(*last) - first)
    }

    /// Whether any node lost data in a period.
    fn lost_data(self, period: &Period) -> bool {
        self.faults.iter().any(|fault| fault.kind.loses_data() && period.contains(&fault.start()))
    }

    /// Returns when a hold's owner token was generated, which is before any request for it.
    fn asked(self, hold: &Hold) -> Time {
        self.history.owners[&hold.owner].1
    }

    /// Whether an operator had asked to revoke a hold by a time.
    fn was_revoked(self, hold: &Hold, by: Time) -> bool {
        let mut asked = self.history.revocations.iter().filter(|one| one.at <= by);
        // On a quorum, a holder's token can change, and two readers can have the same one.
        asked.any(|one| one.owner == hold.owner || (&one.key, one.token) == (&hold.key, hold.token))
    }

    /// Whether the store may have dropped a lease early, which its holder cannot know at once.
    fn may_have_vanished(self, hold: &Hold, by: Time) -> bool {
        self.was_revoked(hold, by) || self.lost_data(&(self.asked(hold)..=by))
    }
}
