//! Judges a history by `docs/guarantees.md`. Nothing here calls the client's code.
//!
//! Each rule first finds what looks like a violation, and then lists the excuses that could admit
//! it. An excuse is a limit that the manual states, together with its cause in this run.
//! Promptness, order and the kind of an error are judged only inside the [`envelope`].

mod answers;
mod cleanup;
mod elections;
mod envelope;
mod facts;
mod holding;
mod operators;
mod rare;
mod recipes;
mod rules;
mod runs;
mod safety;
mod served;
mod sharing;
mod tickets;
mod waiting;

use std::collections::BTreeMap;
use std::fmt;

pub(crate) use self::envelope::Coverage;
use self::envelope::Scope;
use self::facts::Facts;
pub(crate) use self::rules::Excuse;
pub use self::rules::Rule;
use crate::history::{History, Time};
use crate::scenario::Setup;

/// A breach of a rule.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The rule.
    pub rule: Rule,
    /// Whether it blocks a release.
    pub severity: Severity,
    pub(crate) at: Time,
    process: usize,
    text: String,
}

/// What a violation means for a release, if a fresh seed finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// It has to be fixed first.
    Blocking,
    /// It is an ordinary bug report.
    Ordinary,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rule, at, process, text, .. } = self;
        write!(f, "{rule:?} is violated at {at:.3?}: p{process} {text}")
    }
}

pub(crate) type Excuses = BTreeMap<(Rule, Excuse), Uses>;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Uses {
    /// How often the excuse applied.
    pub(crate) used: u64,
    /// How often it was the only one that did.
    pub(crate) needed: u64,
}

#[derive(Default)]
pub(crate) struct Verdict {
    pub(crate) violations: Vec<Violation>,
    pub(crate) excuses: Excuses,
    /// How often each rule was not applied to what looked like a violation outside the envelope.
    pub(crate) outside: BTreeMap<Rule, u64>,
    pub(crate) coverage: Coverage,
    /// The rare conjunctions that occurred.
    pub(crate) rare: Vec<&'static str>,
}

/// What looks like a violation. It is added to the verdict when this is dropped.
struct Charge<'a> {
    verdict: &'a mut Verdict,
    violation: Violation,
    excuses: Vec<Excuse>,
    is_outside: bool,
}

impl Verdict {
    fn charge(&mut self, rule: Rule, at: Time, process: usize, text: String) -> Charge<'_> {
        Charge {
            verdict: self,
            violation: Violation { rule, severity: Severity::Blocking, at, process, text },
            excuses: Vec::new(),
            is_outside: false,
        }
    }
}

impl Charge<'_> {
    /// Drops the charge unless the part of the run that it depends on is inside the envelope.
    /// Such a charge does not block a release.
    fn within_envelope(&mut self, facts: &Facts<'_>, scope: &Scope) -> &mut Self {
        self.is_outside = !envelope::is_inside(facts, scope);
        self.severity(Severity::Ordinary)
    }

    fn severity(&mut self, severity: Severity) -> &mut Self {
        self.violation.severity = severity;
        self
    }

    fn unless(&mut self, excuse: Excuse, applies: bool) -> &mut Self {
        self.excuses.extend(applies.then_some(excuse));
        self
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        if self.is_outside {
            *self.verdict.outside.entry(self.violation.rule).or_default() += 1;
            return;
        }

        for excuse in &self.excuses {
            let uses = self.verdict.excuses.entry((self.violation.rule, *excuse)).or_default();
            uses.used += 1;
            uses.needed += u64::from(self.excuses.len() == 1);
        }
        if self.excuses.is_empty() {
            self.verdict.violations.push(self.violation.clone());
        }
    }
}

pub(crate) fn check(setup: &Setup, history: &History) -> Verdict {
    let facts = Facts::new(setup, history);
    let mut verdict =
        Verdict { coverage: Coverage::of(&facts), rare: rare::find(&facts), ..Verdict::default() };
    let parts = [
        safety::check,
        holding::check,
        answers::check,
        waiting::check,
        sharing::check,
        runs::check,
        cleanup::check,
        recipes::check,
        served::check,
        operators::check,
        elections::check,
        tickets::check,
    ];
    for part in parts {
        part(&facts, &mut verdict);
    }
    verdict.violations.sort_by_key(|violation| (violation.rule, violation.at));
    verdict
}
