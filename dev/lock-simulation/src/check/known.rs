//! The faults of the product that the simulation finds and that have no fix yet.
//!
//! Each is identified by the rules that it breaks and the conditions that it needs. Delete an entry
//! together with its fix.

use super::{Facts, Rule, Violation};

struct Known {
    fault: &'static str,
    rules: &'static [Rule],
    applies: fn(Facts<'_>, &Violation) -> bool,
}

const KNOWN: &[Known] = &[];

pub(super) fn explain(facts: Facts<'_>, violation: &Violation) -> Option<&'static str> {
    // No entry excuses a breach of safety.
    if violation.rule <= Rule::Release {
        return None;
    }
    let explains =
        |known: &&Known| known.rules.contains(&violation.rule) && (known.applies)(facts, violation);
    KNOWN.iter().find(explains).map(|known| known.fault)
}
