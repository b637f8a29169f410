//! The rules that acquisitions and releases end in time, and with the right error.

use std::time::Duration;

use lock_core::__private::has_too_many_readers;
use lock_core::Error;
use lock_register::Limits;

use super::facts::{SECOND, TICK, at_least, at_most};
use super::{Excuse, Facts, Rule, Scope, Verdict};
use crate::history::{Answer, Call, CallKind, Period, Request, Revocation, Time, meet};
use crate::scenario::{FaultKind, LockUse, Mode, Retry, Store, Wait, ms};

/// The shortest grace period for the final attempt of a wait.
const MIN_GRACE: Duration = ms(100);

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    for call in &facts.history.calls {
        let Some(ended) = call.ended else { continue };
        let error = call.result.as_ref().and_then(|result| result.as_ref().err());
        match (call.kind, error) {
            (CallKind::Acquire(usage) | CallKind::UntilFree(usage), Some(error))
                if error.is_held_by_another() =>
            {
                rejected(facts, verdict, call, usage, error);
            }
            (CallKind::Acquire(_), Some(error))
                if has_too_many_readers(error) && may_be_full_of_readers(facts, call) => {}
            (CallKind::Acquire(usage) | CallKind::UntilFree(usage), Some(error)) => {
                unanswered(facts, verdict, call, error, patience(facts, call, usage));
            }
            (CallKind::Release { .. }, Some(error)) if !error.is_lost() => {
                unanswered(facts, verdict, call, error, facts.setup.timeout(call.process));
            }
            _ => {}
        }
        let wait = match call.kind {
            CallKind::Acquire(usage) => usage.wait,
            // After a grant, it also waits for its release.
            CallKind::UntilFree(usage) if error.is_some() => usage.wait,
            _ => continue,
        };
        if let Wait::AtMost(wait) = wait {
            deadline(facts, verdict, call, ms(wait), ended);
        }
    }
}

/// Returns how long an acquisition gives its first attempt at least.
fn patience(facts: &Facts<'_>, call: &Call, usage: LockUse) -> Duration {
    let limit = facts.setup.timeout(call.process).min(ms(usage.ttl).mul_f64(0.98));
    let Wait::AtMost(wait) = usage.wait else { return limit };
    // Behind another waiter of its client, it has only the grace period of its final attempt.
    let is_ahead = |other: &Call| {
        let waits = match other.kind {
            CallKind::Acquire(usage) | CallKind::UntilFree(usage) => usage.wait != Wait::No,
            kind => matches!(kind, CallKind::Run(_) | CallKind::Set { .. }),
        };
        waits
            && other.process == call.process
            && other.keys.contains(&call.keys[0])
            && other.began < call.began
            && other.period().contains(call.period().end())
    };
    let wait = if facts.history.calls.iter().any(is_ahead) { 0 } else { wait };
    limit.min(ms(wait) + MIN_GRACE)
}

/// Returns a process's requests for a call's key that were in flight during a period.
fn own_requests<'a>(
    facts: &Facts<'a>,
    call: &'a Call,
    period: Period,
) -> impl Iterator<Item = &'a Request> {
    let all = facts.requests(&call.keys[0]).iter();
    all.filter(move |one| one.process == call.process && meet(&one.period(), &period))
}

/// Returns whether as many readers as a register allows have been granted the key of a call.
fn may_be_full_of_readers(facts: &Facts<'_>, call: &Call) -> bool {
    let readers = facts.history.holds.iter().filter(|hold| {
        hold.key == call.keys[0]
            && hold.mode == Mode::Shared
            && hold.received <= *call.period().end()
    });
    readers.count() >= Limits::default().holders().get() as usize
}

/// Checks an error that says that another owner holds the key.
fn rejected(facts: &Facts<'_>, verdict: &mut Verdict, call: &Call, usage: LockUse, error: &Error) {
    let ended = *call.period().end();
    let mut all = facts.requests(&call.keys[0]).iter().take_while(|one| one.began <= ended);
    let first_owner = facts.requests(&call.keys[0]).first().and_then(|one| one.owner);
    // A waiter that is queued behind another one of its client may not have sent any request.
    let mut holds = facts.history.holds.iter();
    let has_rival = all.any(|one| one.owner != first_owner)
        || holds.any(|hold| hold.key == call.keys[0] && hold.received <= ended);
    let may_give_up = usage.wait == Wait::No || matches!(usage.retry, Retry::Few(_));
    let was_told = || own_requests(facts, call, call.period()).any(|one| one.answer == Answer::No);
    // A wait also counts the races that it has lost, but a single attempt must have seen a holder.
    let has_raced = usage.wait != Wait::No
        && (facts.setup.nodes() > 1 && has_rival
            || facts.conflicts(call.process, call.key_set(), &call.period()) > 0);
    let has_rival = has_rival || has_raced;
    if !has_rival || error.is_contended() && !(may_give_up && (has_raced || was_told())) {
        verdict
            .charge(Rule::Answered, ended, call.process, format!("fails without a reason: {error}"))
            .within_envelope(facts, &Scope::of_call(facts, call));
    }
    if !error.is_timed_out() {
        return;
    }
    let deadline = if let Wait::AtMost(wait) = usage.wait {
        call.began + at_least(ms(wait))
    } else {
        Time::MAX
    };
    if ended < deadline {
        verdict.charge(Rule::Deadline, ended, call.process, format!("gives up too early: {error}"));
    } else if own_requests(facts, call, deadline..=ended).next().is_none() {
        let scope = Scope { period: deadline..=ended, ..Scope::of_call(facts, call) };
        verdict
            .charge(Rule::Deadline, ended, call.process, format!("makes no final attempt: {error}"))
            .within_envelope(facts, &scope);
    }
}

/// Checks any other error. Each request had at least the time `limit`.
fn unanswered(
    facts: &Facts<'_>,
    verdict: &mut Verdict,
    call: &Call,
    error: &Error,
    limit: Duration,
) {
    let process = call.process;
    let period = call.period();
    let mut charge =
        verdict.charge(Rule::Answered, *period.end(), process, format!("fails: {error}"));
    let has_rotated = facts.history.faults.iter().any(|one| one.kind == FaultKind::Rotation);
    // No conditions can cause any other kind of error.
    if !(error.is_unavailable() || error.is_denied() && has_rotated) {
        return;
    }
    let is_release = matches!(call.kind, CallKind::Release { .. });
    // A call shares its time with the client's earlier requests for the key.
    let is_earlier = |one: &&Request| one.began <= call.began && one.ended > call.began;
    let earlier = own_requests(facts, call, period.clone()).filter(is_earlier).count();
    let others = own_requests(facts, call, period.clone()).filter(|one| !one.is_attempt()).count();
    let turns = u32::try_from(earlier + if is_release { 1 } else { others }).unwrap().max(1);
    let steps = match facts.setup.store {
        // A batch may skip the operation, and a quorum may have to raise its token.
        Store::Memory(features) => 1 + u32::from(features.batch),
        Store::Register(setup) => 1 + u32::from(setup.batches),
        Store::Quorum { batches, .. } => 2 + u32::from(batches),
    };
    let alone = facts.setup.operation(process) * (turns + steps - 1);
    let conflicts = facts.conflicts(process, call.key_set(), &period);
    let is_bounded = matches!(
        call.kind,
        CallKind::Acquire(LockUse { wait: Wait::AtMost(_), .. })
            | CallKind::UntilFree(LockUse { wait: Wait::AtMost(_), .. })
    ) && limit < facts.setup.timeout(process).min(ms(580));
    // A quorum repeats a split vote for most of a second, and a register backs off after each race.
    let with_races = if facts.setup.nodes() > 1 { alone * 4 } else { alone * (1 + 3 * conflicts) };
    let is_outraced = !is_bounded && alone < at_least(limit) && with_races >= at_least(limit);
    let is_revoked = |one: &Revocation| {
        call.keys.contains(&one.key)
            && one.at <= *period.end()
            && one.at + SECOND + 4 * facts.slowest() >= call.began
    };
    // One key gets only a fifth of the slots. A request that had one throughout the call may get
    // its response at the very instant at which the call gives up.
    let has_kept_a_slot = |one: &&Request| {
        one.ended > *period.end()
            || one.began <= call.began && matches!(one.answer, Answer::Yes | Answer::No)
    };
    let in_flight = own_requests(facts, call, *period.end()..=*period.end());
    let in_flight = in_flight.filter(has_kept_a_slot).count();
    let is_key_full = facts.setup.max_requests.is_some_and(|slots| in_flight >= (slots / 5).max(1));
    charge
        .within_envelope(facts, &Scope::of_call(facts, call))
        .unless(Excuse::Crowded, is_key_full)
        .unless(Excuse::SlowLink, alone >= at_least(limit))
        .unless(Excuse::Races, is_outraced || is_behind_a_backoff(facts, call))
        // An operator can revoke a grant before its owner has it.
        .unless(Excuse::Revoked, !is_release && facts.history.revocations.iter().any(is_revoked));
}

/// Returns whether an acquisition spent all its time behind an attempt of its process that had lost
/// a race before the call began, and none since.
fn is_behind_a_backoff(facts: &Facts<'_>, call: &Call) -> bool {
    let conflicts = |period: Period| facts.conflicts(call.process, call.key_set(), &period);
    let backs_off = |one: &Request| {
        one.is_attempt()
            && one.ended > *call.period().end()
            && conflicts(one.began..=call.began) > 0
    };
    !matches!(call.kind, CallKind::Release { .. })
        && conflicts(call.period()) == 0
        && own_requests(facts, call, call.period()).any(backs_off)
}

fn deadline(facts: &Facts<'_>, verdict: &mut Verdict, call: &Call, wait: Duration, ended: Time) {
    let process = call.process;
    let took = ended - call.began;
    if took <= at_most(wait + MIN_GRACE) {
        return;
    }
    // The grace period follows from the latest latency, which is not the slowest.
    let attempts = facts
        .history
        .requests
        .values()
        .flatten()
        .filter(|one| one.process == process && one.is_attempt() && one.ended <= ended);
    let slowest = attempts.map(|one| one.ended - one.began).max().unwrap_or_default();
    // A batch gets a response even if its members were cancelled, but its latency is then unknown.
    let is_measured = facts.history.calls.iter().any(|other| {
        let is_answered = other
            .result
            .as_ref()
            .is_some_and(|result| result.as_ref().err().is_none_or(Error::is_contended));
        matches!(other.kind, CallKind::Acquire(_))
            && other.process == process
            && is_answered
            && *other.period().end() < call.began
    });
    let mut hits = facts.history.hits.iter();
    let grace = match hits.any(|hit| hit.process == process && *hit.period.start() <= ended) {
        true => SECOND,
        false => at_most(2 * slowest).clamp(if is_measured { MIN_GRACE } else { ms(500) }, SECOND),
    };
    let limit = at_most(wait + grace) + TICK;
    if took > limit {
        let text = format!("waits {took:.3?} for {}, with a limit of {wait:?}", call.keys[0]);
        verdict
            .charge(Rule::Deadline, call.began + limit, process, text)
            .unless(Excuse::Paused, facts.was_paused(process, &call.period()));
    }
}
