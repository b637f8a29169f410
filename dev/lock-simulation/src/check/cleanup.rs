//! The rules that keys are freed, and that nothing is left in the end.

use super::facts::SECOND;
use super::{Excuse, Facts, Rule, Verdict};
use crate::history::{Call, CallKind, Stored, Time, Verb, meet};
use crate::keys::Keys;
use crate::scenario::Store;

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    let history = facts.history;
    for (key, audits) in &history.audits {
        let mut last_seen: Vec<(Time, Stored)> = Vec::new();
        for (at, lease) in
            audits.iter().rev().flat_map(|(at, all)| all.iter().map(|one| (*at, *one)))
        {
            if !last_seen.iter().any(|(_, other)| other.owner == lease.owner) {
                last_seen.push((at, lease));
            }
        }
        last_seen.into_iter().for_each(|(at, lease)| freed(facts, verdict, key, at, lease));
    }
    if let Some(at) = history.stuck_at {
        for call in history.calls.iter().filter(|call| call.period().contains(&at)) {
            let text = format!("never returns from {:?} on {:?}", call.kind, call.keys);
            verdict.charge(Rule::Leftovers, at, call.process, text);
        }
    }
    for text in &history.leftovers {
        verdict.charge(Rule::Leftovers, history.end, 0, format!("or another: {text}"));
    }
    if let Some(text) = history.panics.first() {
        verdict.charge(Rule::Calm, history.end, 0, format!("or another {text}"));
    }
}

/// Checks the last time at which a lease was seen in the store.
fn freed(facts: &Facts<'_>, verdict: &mut Verdict, key: &str, at: Time, lease: Stored) {
    let (process, asked) = facts.history.owners[&lease.owner];
    let keys = Keys::of(key);
    // The owner belongs to one of the uses that were in progress when its token was generated.
    let uses = facts.history.calls.iter().filter(|call| {
        (call.kind.uses_keys() || call.kind == CallKind::UseAndLeave)
            && call.process == process
            && call.period().contains(&asked)
            && call.keys.iter().any(|one| one == key)
    });
    let end = |call: &Call| {
        call.ended.filter(|_| call.kind != CallKind::UseAndLeave).unwrap_or(Time::MAX)
    };
    let Some(returned) = uses.map(end).max().filter(|ended| *ended < at) else { return };
    // Tasks outlive their call, including the one with which a recipe records its work.
    let holds =
        facts.history.holds.iter().filter(|hold| hold.owner == lease.owner).map(|hold| hold.ended);
    let related =
        facts.history.requests.iter().filter(|(other, _)| *other != key && Keys::of(other) == keys);
    let values = facts.requests(key).iter().filter(|one| one.verb == Verb::Other);
    let writes = related
        .flat_map(|(_, all)| all)
        .chain(values)
        .filter(|one| one.process == process && one.began <= at);
    let left = holds.fold(returned, Time::max);
    let ended = writes.map(|one| one.ended).fold(left, Time::max);
    let allowed = 3 * SECOND + 10 * facts.slowest();
    if at < ended.saturating_add(allowed) {
        return;
    }
    let period = ended..=at;
    // A register sends a process's releases of one key one at a time.
    let ahead = facts.requests(key).iter().filter(|one| {
        one.process == process
            && one.verb == Verb::Release
            && one.owner != Some(lease.owner)
            && meet(&one.period(), &period)
    });
    let ahead =
        if matches!(facts.setup.store, Store::Register(_)) || facts.setup.max_requests.is_some() {
            u32::try_from(ahead.count()).unwrap()
        } else {
            0
        };
    let queued =
        facts.setup.operation(process) * (ahead + 3 * facts.conflicts(process, keys, &period));
    // A release is retried in the background, after pauses that may double each time. A try that
    // gets no slot is not in the history.
    let first_try = facts.requests_of(lease.owner).find(|one| one.verb == Verb::Release);
    let first_try = first_try.map_or(left, |one| one.began.min(ended));
    let last_retry = (first_try + (at - first_try) / 2).saturating_sub(allowed);
    let text = format!(
        "left {key} at {ended:.3?}, but n{} still has its lease as {:.6}",
        lease.node,
        lease.owner.to_string()
    );
    verdict
        .charge(Rule::Freed, at, process, text)
        .unless(Excuse::Fault, facts.hits(process, keys, last_retry..=at).next().is_some())
        .unless(Excuse::Crowded, facts.is_crowded(process, &(last_retry..=at)))
        .unless(Excuse::Crashed, facts.has_crashed(process, &(asked..=at)))
        .unless(Excuse::DataLoss, facts.lost_data(&(asked..=at)))
        .unless(Excuse::Races, at < ended + allowed + queued);
}
