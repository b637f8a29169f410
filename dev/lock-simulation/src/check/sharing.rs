//! The rules for semaphores that have free permits, and for `until_free`.

use super::facts::SECOND;
use super::{Excuse, Facts, Rule, Scope, Verdict};
use crate::history::{Call, CallKind, Period, Time, meet};
use crate::keys::Keys;
use crate::scenario::{LockUse, Mode, Permits, Retry};

/// How long permits may stay free. `until_free` needs a retry delay to notice that permits have
/// taken over its key, and the waiter behind it needs up to three.
const IDLE: Time = Time::from_secs(9);

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    for (index, call) in facts.history.calls.iter().enumerate() {
        match call.kind {
            CallKind::UntilFree(_) => was_free(facts, verdict, call),
            CallKind::Acquire(LockUse { mode: Mode::Permit(limit), .. }) => {
                let permits = Permits { limit, count: 1 };
                gets_free_permits(facts, verdict, call, permits, *call.period().end());
            }
            // Apart from the gate, this set has no other key to wait for.
            CallKind::Set { permits: Some(permits), .. } if call.keys.len() == 2 => {
                let mut holds = facts.history.holds.iter();
                let first = holds.find(|hold| hold.terms.supervisor == Some(index));
                let end = first.map_or(*call.period().end(), |hold| hold.received);
                gets_free_permits(facts, verdict, call, permits, end);
            }
            _ => {}
        }
    }
}

/// Checks that `until_free` does not succeed while one writer or permit holds the key throughout.
fn was_free(facts: &Facts<'_>, verdict: &mut Verdict, call: &Call) {
    let (Some(Ok(_)), Some(ended)) = (&call.result, call.ended) else { return };
    let key = &call.keys[0];
    let covers = |trusted: Period| *trusted.start() < call.began && ended < *trusted.end();
    let holders = facts.history.holds.iter().filter(|hold| {
        hold.key == *key && hold.mode != Mode::Shared && hold.trusted().is_some_and(covers)
    });

    for hold in holders {
        let text = format!("takes {key} for free, while p{} holds it", hold.process);
        verdict
            .charge(Rule::Exclusion, ended, call.process, text)
            .unless(Excuse::Revoked, facts.was_revoked(hold, ended))
            .unless(Excuse::DataLoss, facts.setup.nodes() == 1 && facts.was_wiped(hold, ended))
            .unless(Excuse::LateRenewal, facts.has_late_renewal(hold));
    }
}

/// Checks that a call, which waits until `end`, is not kept from permits that nobody else wants.
fn gets_free_permits(
    facts: &Facts<'_>,
    verdict: &mut Verdict,
    call: &Call,
    Permits { limit, count }: Permits,
    end: Time,
) {
    let key = &call.keys[0];
    let audits = facts.history.audits.get(key).into_iter().flatten();
    let mut idle_since = None;
    for (at, leases) in audits.filter(|(at, _)| (call.began..=end).contains(at)) {
        let held = u32::try_from(leases.len()).unwrap();
        if held + count > limit || leases.iter().any(|lease| !lease.is_permit) {
            idle_since = None;
            continue;
        }
        let since = *idle_since.get_or_insert(*at);
        if *at - since < IDLE + 20 * facts.slowest() {
            continue;
        }

        idle_since = Some(*at);
        let period = since..=*at;
        let mut requests = facts.requests(key).iter();
        let is_in_use = requests.any(|one| one.is_grant() && meet(&one.period(), &period));
        let mut others = facts.history.calls.iter().filter(|other| other.keys.contains(key));
        let has_rival =
            others.any(|other| meet(&other.period(), &period) && may_block(other, key, limit));
        if !is_in_use && !has_rival {
            let text = format!("waits for {key}, which has had free permits since {since:.3?}");
            // A waiter that has died stays in the queue, and a set that has died keeps the gate.
            let period = since.saturating_sub(30 * SECOND)..=*at;
            let scope = Scope::of_recipe(facts, Keys::of(key), period);
            verdict.charge(Rule::Served, *at, call.process, text).within_envelope(facts, &scope);
        }
    }
}

/// Whether a call may rightly keep those behind it from a free permit of a semaphore.
fn may_block(call: &Call, key: &str, limit: u32) -> bool {
    match call.kind {
        CallKind::Acquire(LockUse { mode, retry, .. }) => {
            mode != Mode::Permit(limit) || matches!(retry, Retry::Fixed(_))
        }
        CallKind::Set { permits, .. } => {
            call.keys[0] != key || permits.is_none_or(|permits| permits.limit != limit)
        }
        CallKind::Run(_) => true,
        _ => false,
    }
}
