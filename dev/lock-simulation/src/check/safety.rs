//! The rules for exclusion, fencing tokens, validity, releases and fenced values.

use std::collections::BTreeMap;

use super::{Facts, Rule, Violation};
use crate::history::{Call, CallKind, Hold, Period, Time};
use crate::scenario::Mode;

pub(super) fn check(facts: Facts<'_>, found: &mut Vec<Violation>) {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for hold in &facts.history.holds {
        found.extend(validity(facts, hold).or_else(|| false_loss(facts, hold)));
        if let Some(period) = hold.trusted() {
            by_key.entry(&hold.key).or_default().push((hold, period));
        }
    }
    // The holds of a key are in the order in which the applications received them.
    for holds in by_key.values() {
        for (index, (hold, period)) in holds.iter().enumerate() {
            let earlier = holds[..index].iter().filter(|(other, _)| other.owner != hold.owner);
            let earlier: Vec<_> = earlier.collect();
            found.extend(exclusion(facts, hold, *period.start(), &earlier));
            found.extend(earlier.iter().find_map(|(other, _)| tokens(facts, other, hold)));
        }
    }
    values(facts, found);
    found.extend(facts.history.calls.iter().filter_map(|call| release(facts, call)));
}

/// Whether a hold can no longer exclude others. A quorum tolerates the loss of one node's data.
fn is_void(facts: Facts<'_>, hold: &Hold, by: Time) -> bool {
    facts.was_revoked(hold, by) || facts.setup.nodes() == 1 && facts.may_have_vanished(hold, by)
}

fn are_compatible(one: Mode, other: Mode) -> bool {
    matches!((one, other), (Mode::Shared, Mode::Shared) | (Mode::Permit(_), Mode::Permit(_)))
}

fn exclusion(
    facts: Facts<'_>,
    hold: &Hold,
    at: Time,
    earlier: &[&(&Hold, Period)],
) -> Option<Violation> {
    // On a link without latency, a key can change hands within one instant.
    let live =
        earlier.iter().filter(|(other, period)| *period.end() > at && !is_void(facts, other, at));
    let live: Vec<_> = live.map(|(other, _)| *other).collect();
    let conflicts = |other: &&&Hold| {
        !are_compatible(hold.mode, other.mode) || hold.seat.is_some() && hold.seat == other.seat
    };
    // A permit is checked against its own limit when it is granted, which may be before others
    // with a higher limit were.
    let older = live.iter().filter(|other| other.token < hold.token).count();
    let text = match (live.iter().find(conflicts), hold.mode) {
        _ if is_void(facts, hold, at) => return None,
        (Some(other), _) => format!("gets {} while p{} holds it", hold.key, other.process),
        (None, Mode::Permit(limit)) if older >= limit as usize => {
            format!("gets a permit of {} beside {older} others, with a limit of {limit}", hold.key)
        }
        _ => return None,
    };
    Some(Violation::new(Rule::Exclusion, at, hold.process, text))
}

fn tokens(facts: Facts<'_>, earlier: &Hold, later: &Hold) -> Option<Violation> {
    // Grants that were on their way at the same time can arrive in either order.
    let is_ordered = earlier.received < facts.asked(later)
        || !are_compatible(earlier.mode, later.mode) && !is_void(facts, later, later.received);
    let are_quorum_readers = facts.setup.nodes() > 1 && are_compatible(earlier.mode, later.mode);
    (is_ordered && !are_quorum_readers && later.token <= earlier.token).then(|| {
        let text =
            format!("gets {} with token {}, after {}", later.key, later.token, earlier.token);
        Violation::new(Rule::Tokens, later.received, later.process, text)
    })
}

fn validity(facts: Facts<'_>, hold: &Hold) -> Option<Violation> {
    let sample = hold.samples.iter().find(|sample| {
        let keep_it = sample.stored.iter().filter(|one| one.until >= sample.trusted_until);
        keep_it.count() < facts.setup.majority() && !facts.may_have_vanished(hold, sample.at)
    })?;
    let stored: Vec<_> = sample.stored.iter().map(|one| one.until).collect();
    let text = format!(
        "trusts its lease on {} until {:.3?}, but the store keeps it until {stored:.3?}",
        hold.key, sample.trusted_until
    );
    Some(Violation::new(Rule::Validity, sample.at, hold.process, text))
}

fn false_loss(facts: Facts<'_>, hold: &Hold) -> Option<Violation> {
    let (at, _) = hold.loss.as_ref().filter(|_| hold.was_refused)?;
    (!facts.may_have_vanished(hold, *at)).then(|| {
        let text = format!("is told that it does not hold {}, although it does", hold.key);
        Violation::new(Rule::FalseLoss, *at, hold.process, text)
    })
}

fn release(facts: Facts<'_>, call: &Call) -> Option<Violation> {
    let (CallKind::Release { owner, nodes: Some(0) }, Some(Ok(()))) = (call.kind, &call.result)
    else {
        return None;
    };
    // If a request may have been sent twice, the client relies on the validity of its lease.
    let hold = facts.history.holds.iter().rfind(|hold| hold.owner == owner)?;
    let is_admitted = facts.may_have_vanished(hold, call.began);
    let text = format!("releases {} without an error, although it had lost it", hold.key);
    (!is_admitted).then(|| Violation::new(Rule::Release, call.began, call.process, text))
}

fn values(facts: Facts<'_>, found: &mut Vec<Violation>) {
    let counts = &facts.history.counts;
    for (index, count) in counts.iter().enumerate() {
        let contradicts =
            counts[..index].iter().filter(|other| other.key == count.key).any(|other| {
                other.number == count.number
                    || other.token != count.token
                        && (other.number < count.number) != (other.token < count.token)
            });
        if contradicts && !facts.lost_data(&(Time::ZERO..=count.at)) {
            let text = format!("sets {} to {}, against an earlier write", count.key, count.number);
            found.push(Violation::new(Rule::Values, count.at, count.process, text));
        }
    }
}
