//! The conditions under which promptness, order and the kind of an error are judged.
//!
//! Under any mix of faults, a rule for these would have to predict each of the client's heuristics.
//! The envelope applies to one stretch of a run at a time, so that a fault leaves the rest of its
//! run to be judged.

use std::time::Duration;

use super::Facts;
use crate::history::{Call, CallKind, Period};
use crate::keys::Keys;
use crate::scenario::{Store, ms};

/// How long a quorum waits for a majority: the default `node_timeout`, and a second more.
const NODE_PATIENCE: Duration = ms(1_200);

/// The part of a run that a judgment depends on.
pub(super) struct Scope {
    pub(super) processes: Vec<usize>,
    pub(super) keys: Keys,
    pub(super) period: Period,
    /// The TTL of the lock in question.
    pub(super) ttl: Duration,
}

impl Scope {
    /// Returns the scope of a call, from its start to its end.
    pub(super) fn of_call(facts: &Facts<'_>, call: &Call) -> Self {
        let ttl = match call.kind {
            CallKind::Acquire(usage) | CallKind::UntilFree(usage) => usage.ttl,
            _ => facts.setup.ttl,
        };
        Self {
            processes: vec![call.process],
            keys: call.key_set(),
            period: call.period(),
            ttl: ms(ttl),
        }
    }

    /// Returns the scope of a recipe's keys, which any process may use.
    pub(super) fn of_recipe(facts: &Facts<'_>, keys: Keys, period: Period) -> Self {
        Self { processes: facts.processes().collect(), keys, period, ttl: ms(facts.setup.ttl) }
    }
}

/// Returns whether a part of a run is inside the envelope, which the README describes.
pub(super) fn is_inside(facts: &Facts<'_>, scope: &Scope) -> bool {
    let Scope { processes, keys, period, ttl } = scope;
    // A register may lose a race, and a quorum may need a second round to agree on a token.
    let operations = if matches!(facts.setup.store, Store::Memory(_)) { 1 } else { 2 };

    processes.iter().all(|&process| {
        let operation = facts.setup.operation(process);
        operations * operation < facts.setup.timeout(process)
            && (facts.setup.nodes() == 1 || operation < NODE_PATIENCE)
            && 3 * operation <= *ttl
            && !facts.is_crowded(process, period)
            && !facts.is_disturbed(process, *keys, period)
    })
}

/// How much of one or more runs was inside the envelope.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) calls: u64,
    /// The calls that were inside from their start to their end.
    pub(crate) inside: u64,
}

impl Coverage {
    pub(super) fn of(facts: &Facts<'_>) -> Self {
        let calls = &facts.history.calls;
        let inside = calls.iter().filter(|call| is_inside(facts, &Scope::of_call(facts, call)));
        Self { calls: calls.len() as u64, inside: inside.count() as u64 }
    }
}
