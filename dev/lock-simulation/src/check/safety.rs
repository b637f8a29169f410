//! The rules for exclusion, fencing tokens, validity, releases and fenced values.

use std::collections::BTreeMap;

use lock_core::loss::Loss;

use super::facts::TICK;
use super::{Excuse, Facts, Rule, Verdict};
use crate::history::{Answer, Call, CallKind, Hold, Period, Sample, Time, Verb};
use crate::scenario::{FaultKind, Mode, Renewals, Store, ms};

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for hold in &facts.history.holds {
        validity(facts, verdict, hold);
        false_loss(facts, verdict, hold);
        if let Some(period) = hold.trusted() {
            by_key.entry(&hold.key).or_default().push((hold, period));
        }
    }
    // The holds of a key are in the order in which the applications received them.
    for holds in by_key.values() {
        for (index, (hold, period)) in holds.iter().enumerate() {
            let earlier = holds[..index].iter().filter(|(other, _)| other.owner != hold.owner);
            let earlier: Vec<_> = earlier.collect();
            exclusion(facts, verdict, hold, *period.start(), &earlier);
            earlier.iter().for_each(|(other, _)| tokens(facts, verdict, other, hold));
        }
    }
    values(facts, verdict);
    for call in &facts.history.calls {
        release(facts, verdict, call);
    }
}

/// Whether the store has lost a lease entirely. A quorum tolerates the loss of one node's data.
fn is_wiped_out(facts: &Facts<'_>, hold: &Hold, by: Time) -> bool {
    facts.setup.nodes() == 1 && facts.was_wiped(hold, by)
}

fn are_compatible(one: Mode, other: Mode) -> bool {
    matches!((one, other), (Mode::Shared, Mode::Shared) | (Mode::Permit(_), Mode::Permit(_)))
}

fn exclusion(
    facts: &Facts<'_>,
    verdict: &mut Verdict,
    hold: &Hold,
    at: Time,
    earlier: &[&(&Hold, Period)],
) {
    // On a link without latency, a key can change hands within one instant.
    let mut live: Vec<_> =
        earlier.iter().filter(|(_, period)| *period.end() > at).map(|(other, _)| *other).collect();
    live.sort_by_key(|other| other.token);
    live.dedup_by_key(|other| other.owner);
    let conflicts = |other: &&Hold| {
        !are_compatible(hold.mode, other.mode) || hold.seat.is_some() && hold.seat == other.seat
    };
    let mut charge = |text: String, others: &[&Hold]| {
        let any = |is: &dyn Fn(&Hold) -> bool| is(hold) || others.iter().any(|other| is(other));
        verdict
            .charge(Rule::Exclusion, at, hold.process, text)
            .unless(Excuse::Revoked, any(&|one| facts.was_revoked(one, at)))
            .unless(Excuse::DataLoss, any(&|one| is_wiped_out(facts, one, at)))
            .unless(Excuse::LateRenewal, any(&|one| facts.has_late_renewal(one)));
    };
    for other in live.iter().copied().filter(conflicts) {
        charge(format!("gets {} while p{} holds it", hold.key, other.process), &[other]);
    }
    // A permit is checked against its own limit when it is granted, which may be before others
    // with a higher limit were.
    live.retain(|other| other.token < hold.token && !conflicts(other));
    if matches!(hold.mode, Mode::Permit(limit) if live.len() >= limit as usize) {
        charge(format!("gets a permit of {} beside {} others", hold.key, live.len()), &live);
    }
}

fn tokens(facts: &Facts<'_>, verdict: &mut Verdict, earlier: &Hold, later: &Hold) {
    // Compatible grants that were on their way at the same time can arrive in either order.
    let is_concurrent = earlier.received >= facts.asked(later);
    let is_joint = are_compatible(earlier.mode, later.mode);
    let are_quorum_readers =
        facts.setup.nodes() > 1 && is_joint && earlier.ended >= facts.asked(later);
    if later.token > earlier.token
        || is_joint && is_concurrent
        || are_quorum_readers && later.token == earlier.token
    {
        return;
    }
    let text = format!("gets {} with token {}, after {}", later.key, later.token, earlier.token);
    verdict
        .charge(Rule::Tokens, later.received, later.process, text)
        .unless(Excuse::Revoked, is_concurrent && facts.was_revoked(later, later.received))
        .unless(Excuse::DataLoss, is_concurrent && is_wiped_out(facts, later, later.received));
}

fn validity(facts: &Facts<'_>, verdict: &mut Verdict, hold: &Hold) {
    let wiped = facts.history.faults.iter().find(|fault| fault.kind == FaultKind::Wipe);
    let is_broken = |sample: &&Sample| {
        let keeps_it = |node: &usize| {
            let mut stored = sample.stored.iter();
            // A node of a quorum that has lost its data grants nothing until its leases have ended.
            stored.any(|one| one.node == *node && one.until >= sample.trusted_until)
                || wiped.is_some_and(|wipe| {
                    wipe.node == Some(*node)
                        && wipe.start() <= sample.at
                        && sample.trusted_until <= wipe.end()
                })
        };
        (0..facts.setup.nodes()).filter(keeps_it).count() < facts.setup.majority()
    };
    // A holder learns that its lease has vanished from its next renewal, so that one must not help.
    let mut broken = hold.samples.iter().filter(is_broken);
    let Some(first) = broken.next() else { return };
    let is_renewed_since = |sample: &&Sample| {
        facts.requests_of(hold.owner).any(|one| {
            one.verb == Verb::Renew
                && one.answer == Answer::Yes
                && one.began > first.at
                && one.ended < sample.at
        })
    };
    let persists = broken.next_back().filter(is_renewed_since);
    let sample = persists.unwrap_or(first);
    let stored: Vec<_> = sample.stored.iter().map(|one| one.until).collect();
    let text = format!(
        "trusts its lease on {} until {:.3?}, but the store keeps it until {stored:.3?}",
        hold.key, sample.trusted_until
    );
    let since = if persists.is_some() { first.at } else { facts.asked(hold) };
    verdict
        .charge(Rule::Validity, sample.at, hold.process, text)
        .unless(Excuse::Revoked, facts.was_revoked(hold, sample.at))
        .unless(Excuse::DataLoss, facts.setup.nodes() == 1 && facts.lost_data(&(since..=sample.at)))
        .unless(Excuse::LateRenewal, facts.has_late_renewal(hold));
}

fn false_loss(facts: &Facts<'_>, verdict: &mut Verdict, hold: &Hold) {
    let Some((at, Some(Loss::NotYours))) = hold.loss else { return };
    // A shorter TTL may have ended the lease since the last sample.
    let shortest = *hold.ttls.iter().min().unwrap();
    if hold.samples.last().is_some_and(|last| at < last.trusted_until.min(last.at + shortest)) {
        charge_false_loss(facts, verdict, hold, at);
    }
}

fn charge_false_loss(facts: &Facts<'_>, verdict: &mut Verdict, hold: &Hold, at: Time) {
    let text = format!("is told that it does not hold {}, although it does", hold.key);
    verdict
        .charge(Rule::FalseLoss, at, hold.process, text)
        .unless(Excuse::Revoked, facts.was_revoked(hold, at))
        .unless(Excuse::DataLoss, facts.was_wiped(hold, at))
        .unless(Excuse::LateRenewal, facts.has_late_renewal(hold));
}

fn release(facts: &Facts<'_>, verdict: &mut Verdict, call: &Call) {
    let (CallKind::Release { owner, nodes }, Some(result), Some(ended)) =
        (call.kind, &call.result, call.ended)
    else {
        return;
    };
    let hold = facts.history.holds.iter().rfind(|hold| hold.owner == owner).unwrap();
    let Err(error) = result else {
        let was_told = matches!(hold.loss, Some((_, Some(_))));
        if nodes == Some(0) && !is_kept_by_renewal(facts, hold, call.began) || was_told {
            // If a request may have been sent twice, the client relies on the validity of its lease.
            let mut releases = facts.requests_of(owner).filter(|one| one.verb == Verb::Release);
            let is_resent = releases.any(|one| one.answer == Answer::Unknown && one.ended <= ended)
                || facts.history.faults.iter().any(|fault| fault.kind == FaultKind::Duplicate);
            let was_trusted =
                !was_told && hold.samples.last().is_some_and(|last| last.at == hold.ended);
            let text = format!("releases {} without an error, although it had lost it", hold.key);
            verdict
                .charge(Rule::Release, call.began, call.process, text)
                .unless(Excuse::Resent, is_resent && was_trusted);
        }
        return;
    };
    let margin = *hold.ttls.iter().max().unwrap() / 9 + TICK;
    let shortest = hold.ttls.iter().min().map_or(ms(0), |ttl| ttl.mul_f64(0.85));
    let is_valid = hold
        .samples
        .last()
        .is_some_and(|last| ended + margin < last.trusted_until && ended < last.at + shortest);
    // Renewals go on, and can reach their limit on failures, while a release waits for a slot.
    let mut requests = facts.requests_of(owner);
    let has_failed = requests.any(|one| one.verb == Verb::Renew && one.answer == Answer::Unknown)
        || facts.is_crowded(call.process, &call.period());
    let has_given_up = has_failed && matches!(hold.terms.renewals, Some(Renewals::MaxFailures(_)));
    if error.is_lost()
        && is_valid
        && !has_given_up
        && !matches!(hold.loss, Some((_, Some(Loss::GaveUp { .. })) | (_, None)))
    {
        charge_false_loss(facts, verdict, hold, ended);
    }
}

/// Whether a renewal that is in flight at this time can still keep an expired lease. On a register,
/// it counts from its read, provided that nobody has written since.
fn is_kept_by_renewal(facts: &Facts<'_>, hold: &Hold, at: Time) -> bool {
    let mut renewals = facts.requests_of(hold.owner).filter(|one| one.verb == Verb::Renew);
    let Some(renewal) = renewals.find(|one| one.period().contains(&at)) else { return false };

    let mut grants = facts.requests(&hold.key).iter().filter(|one| {
        one.is_grant() && one.owner != Some(hold.owner) && hold.received <= one.began
    });
    // Other readers and permit holders may have come and gone before the renewal.
    let may_share = hold.mode != Mode::Exclusive;
    matches!(facts.setup.store, Store::Register(_))
        && grants.all(|one| {
            at <= one.ended || may_share && !one.is_exclusive && one.ended < renewal.began
        })
}

fn values(facts: &Facts<'_>, verdict: &mut Verdict) {
    let counts = &facts.history.counts;
    for (index, count) in counts.iter().enumerate() {
        for other in counts[..index].iter().filter(|other| other.key == count.key) {
            let is_out_of_order = (other.number < count.number) != (other.token < count.token);
            if other.number == count.number || other.token != count.token && is_out_of_order {
                let text =
                    format!("sets {} to {}, against an earlier write", count.key, count.number);
                let between = other.began.min(count.began)..=count.at;
                verdict
                    .charge(Rule::Values, count.at, count.process, text)
                    .unless(Excuse::DataLoss, facts.lost_data(&between));
            }
        }
    }
}
