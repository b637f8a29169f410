//! The rules that holders keep their locks, and learn of a loss at the right time.

use std::time::Duration;

use lock_core::loss::Loss;

use super::facts::{SECOND, TICK, at_least, at_most};
use super::{Excuse, Facts, Rule, Severity, Verdict};
use crate::history::{Answer, Call, CallKind, Hit, Hold, Period, Request, Time, Verb, meet};
use crate::keys::Keys;
use crate::scenario::{Attention, FaultKind, Renewals, Store, ms};

/// The slowest response that a renewed lock must survive.
const LONGEST_RESPONSE: Duration = Duration::from_secs(5);

/// How long after its end a request without a definite response may take effect.
const DOUBT: Duration = Duration::from_secs(60);

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    for hold in &facts.history.holds {
        trusted(facts, verdict, hold);
        warned(facts, verdict, hold);
        kept(facts, verdict, hold);
        quiet(facts, verdict, hold);
    }
    for &(process, at) in &facts.history.excesses {
        // The slots of a task that is not being polled are given to others.
        let was_paused = facts.was_paused(process, &(at.saturating_sub(DOUBT)..=at));
        let text = "exceeds its provider's limit on requests".into();
        verdict.charge(Rule::Limit, at, process, text).unless(Excuse::Paused, was_paused);
    }
}

fn renewals<'a>(
    facts: &Facts<'a>,
    hold: &Hold,
) -> impl DoubleEndedIterator<Item = &'a Request> + Clone {
    facts.requests_of(hold.owner).filter(|one| one.verb == Verb::Renew)
}

/// Returns the time until which the renewals that were confirmed by `now` guarantee a lease, and
/// the TTL that it follows from.
fn earned(facts: &Facts<'_>, hold: &Hold, now: Time) -> Option<(Time, Duration)> {
    let sent = renewals(facts, hold).filter(|one| one.began <= now);
    let latest = sent.clone().rfind(|one| one.answer == Answer::Yes && one.ended < now)?;
    let may_follow = |one: &&Request| match one.answer {
        Answer::Unknown | Answer::Skipped => {
            one.ended.saturating_add(at_most(DOUBT)) >= latest.began
        }
        Answer::Yes | Answer::No | Answer::Refused => one.ended >= latest.began,
    };
    let kept = hold.is_change_failed.then_some(hold.ttls[0]);
    let ttl = sent.filter(may_follow).map(|one| one.ttl).chain(kept).min()?;
    // The renewal that resumes a lock may have been sent earlier on another connection.
    (latest.began > hold.received).then(|| (latest.began + at_least(ttl.mul_f64(0.99)) - TICK, ttl))
}

fn trusted(facts: &Facts<'_>, verdict: &mut Verdict, hold: &Hold) {
    let limit = hold.terms.max_hold.map(|limit| hold.received + at_most(limit));
    let found = hold.samples.iter().find_map(|sample| {
        let until = sample.trusted_until;
        let earned = || earned(facts, hold, sample.at).map(|(earned, _)| earned);
        let expected = match limit {
            Some(limit) => Some(limit).filter(|limit| until > *limit),
            None if hold.terms.at_most.is_some() && hold.terms.parent.is_some() => None,
            None => earned().filter(|earned| until < *earned),
        }?;
        Some((
            sample.at,
            format!("trusts {} until {until:.3?} instead of {expected:.3?}", hold.key),
        ))
    });
    if let Some((at, text)) = found {
        // Trusting a lease too briefly is safe, unlike trusting it beyond `max_hold`.
        let severity = if limit.is_some() { Severity::Blocking } else { Severity::Ordinary };
        verdict.charge(Rule::Trusted, at, hold.process, text).severity(severity);
    }
}

/// Returns the shortest TTL that a holder can count on. While a renewal from before `detach` may
/// still arrive, a quorum vouches only for the TTL of that renewal.
fn shortest_ttl(facts: &Facts<'_>, hold: &Hold) -> Duration {
    let is_late = facts.setup.nodes() > 1 && facts.has_late_renewal(hold);
    let earlier = renewals(facts, hold).filter(|_| is_late).map(|one| one.ttl);
    hold.ttls.iter().copied().chain(earlier).min().unwrap()
}

fn warned(facts: &Facts<'_>, verdict: &mut Verdict, hold: &Hold) {
    let margin = shortest_ttl(facts, hold) / 10;
    let is_watched = hold.terms.attention != Attention::Blind && hold.terms.max_hold.is_none();
    let mut later = hold.samples.iter().filter(|sample| is_watched && sample.at > hold.received);
    if let Some(late) = later.find(|sample| sample.trusted_until < sample.at + at_least(margin)) {
        let text = format!("is not told that {} ends at {:.3?}", hold.key, late.trusted_until);
        let was_paused = facts.was_paused(hold.process, &(late.at..=late.at));
        verdict
            .charge(Rule::Warned, late.at, hold.process, text)
            .unless(Excuse::Paused, was_paused);
    }
    let Some((at, Some(loss))) = &hold.loss else { return };
    let margin = at_most(*hold.ttls.iter().max().unwrap() / 10);
    let is_early = match loss {
        Loss::Expired { .. } if hold.terms.max_hold.is_none() => {
            let granted = hold
                .samples
                .first()
                .filter(|_| hold.ttls.len() == 1)
                .map(|first| first.trusted_until);
            let earned = earned(facts, hold, *at).map(|(earned, _)| earned);
            earned.or(granted).is_some_and(|until| *at + margin < until)
        }
        Loss::MaxHold => {
            hold.terms.limit().is_none_or(|limit| *at < facts.asked(hold) + at_least(limit))
        }
        Loss::GaveUp { failures, .. } => {
            hold.terms.renewals != Some(Renewals::MaxFailures(*failures))
        }
        _ => false,
    };
    if is_early {
        verdict.charge(
            Rule::Warned,
            *at,
            hold.process,
            format!("gives up {} too early: {loss}", hold.key),
        );
    }
}

fn kept(facts: &Facts<'_>, verdict: &mut Verdict, hold: &Hold) {
    let (Some(settings), Some((noticed, loss))) = (hold.terms.renewals, &hold.loss) else { return };
    let process = hold.process;
    let keys = Keys::of(&hold.key);
    let has_ended = |limit| *noticed >= facts.asked(hold) + at_least(limit);
    // `FalseLoss` judges what the store says about a valid lease.
    if matches!(loss, Some(Loss::MaxHold))
        || loss.is_none() && hold.terms.limit().is_some_and(has_ended)
    {
        return;
    }
    let ttl = shortest_ttl(facts, hold);
    let longest = *hold.ttls.iter().max().unwrap();
    // A blind holder notices only after the stop margin, and at its next step.
    let delay = if loss.is_none() { longest / 4 } else { Duration::ZERO };
    // If it was busy, it may have seen no more than a lease that had begun long before.
    let last_look = hold.samples.last().map_or(*noticed, |sample| match loss {
        None => sample.at.min(sample.trusted_until.saturating_sub(longest)),
        Some(_) => sample.at,
    });
    let last_lease = noticed.saturating_sub(longest + delay).min(last_look)..=*noticed;
    let hits = facts.hits(process, keys, last_lease.clone());
    let response = facts.setup.round_trip(process) + slowdown(facts, process, &last_lease);
    // A renewal may have to wait for the request ahead of it, or be repeated after its batch.
    let was_skipped = renewals(facts, hold)
        .any(|one| one.answer == Answer::Skipped && meet(&one.period(), &last_lease));
    // A register sends a process's requests for one key one at a time.
    let is_behind = matches!(facts.setup.store, Store::Register(_))
        && facts.requests(&hold.key).iter().any(|one| {
            one.process == process
                && one.verb == Verb::Renew
                && one.owner != Some(hold.owner)
                && meet(&one.period(), &last_lease)
        });
    let has_waited = is_behind || facts.is_crowded(process, &last_lease);
    let turns = 1 + u32::from(has_waited) + u32::from(was_skipped);
    let alone = response * facts.setup.round_trips() * turns;
    let read_back = response * u32::from(was_batched_with_a_race(facts, hold, &last_lease));
    let pauses = backoff(facts, hold, response * facts.setup.round_trips(), &last_lease);
    let renewal = alone * (1 + facts.conflicts(process, keys, &last_lease)) + read_back + pauses;
    // The last quarter of a lease is for stopping, and for replacing a dead connection.
    let trusted = hold.samples.first().map_or(hold.received, |sample| sample.trusted_until);
    let is_slow_grant =
        *noticed <= trusted + delay && trusted - hold.received < ttl / 4 + renewal.max(ttl / 4);
    // A request that hangs keeps its slot for a whole timeout.
    let hangs = if facts.is_crowded(process, &last_lease) {
        facts.setup.timeout(process)
    } else {
        Duration::ZERO
    };
    let outage = outage(hits.clone(), hangs, &last_lease);
    // The retry may come just too early, and may have to connect.
    let is_out = outage.is_some_and(|time| time + 4 * renewal > ttl / 2)
        && !has_healthy_majority(facts, hold, *noticed, longest);
    let chosen = facts.setup.processes[process].timeout.map(ms);
    let is_chosen = match settings {
        Renewals::MaxFailures(_) if hits.clone().next().is_some() => true,
        Renewals::MaxFailures(_) => renewal >= at_least(facts.setup.timeout(process).min(ttl / 5)),
        Renewals::Every(percent)
            if outage.is_some() && longest * percent.into() / 100 > ttl / 3 =>
        {
            true
        }
        Renewals::Timeout(limit) if renewal >= at_least(ms(limit)) => true,
        _ => chosen
            .is_some_and(|limit| renewal >= at_least(limit) || outage.is_some() && limit > ttl / 8),
    };
    // `detach` waits for a renewal that hangs, but does not retry it.
    let is_detaching =
        |call: &Call| call.kind == CallKind::Detach(hold.owner) && call.period().contains(noticed);
    let is_out = is_out || outage.is_some() && facts.history.calls.iter().any(is_detaching);
    let text = format!(
        "loses {}: {}",
        hold.key,
        loss.as_ref().map_or("unnoticed".into(), Loss::to_string)
    );
    verdict
        .charge(Rule::Kept, *noticed, process, text)
        .unless(Excuse::Revoked, facts.was_revoked(hold, *noticed))
        .unless(Excuse::DataLoss, facts.setup.nodes() == 1 && facts.was_wiped(hold, *noticed))
        .unless(
            Excuse::LateRenewal,
            matches!(loss, None | Some(Loss::NotYours)) && facts.has_late_renewal(hold),
        )
        .unless(Excuse::SlowGrant, is_slow_grant)
        .unless(Excuse::Outage, is_out)
        .unless(Excuse::SlowLink, alone > ttl / 3 || response > LONGEST_RESPONSE)
        .unless(Excuse::SlowLink, was_batched_with_a_short_ttl(facts, hold, alone, &last_lease))
        .unless(Excuse::Races, alone <= ttl / 3 && renewal > ttl / 3)
        .unless(Excuse::Chosen, is_chosen)
        .unless(
            Excuse::Overload,
            is_overloaded(facts, process, response * facts.setup.round_trips(), &last_lease),
        );
}

/// Returns how long one of a lock's renewals may have paused between the races that it lost. The
/// pause starts after the second race, and doubles from half an attempt to eight attempts.
fn backoff(facts: &Facts<'_>, hold: &Hold, attempt: Duration, period: &Period) -> Duration {
    let periods = renewals(facts, hold).map(Request::period).filter(|one| meet(one, period));
    let races = periods.map(|one| facts.conflicts(hold.process, Keys::of(&hold.key), &one)).max();
    (1..races.unwrap_or(0)).map(|race| attempt * 2_u32.pow(race.min(5)) / 4).sum()
}

/// Whether a lock was in a batch in which another key lost a race. A register then reads the
/// records back to see which of them it has written.
fn was_batched_with_a_race(facts: &Facts<'_>, hold: &Hold, period: &Period) -> bool {
    let holds = facts.history.holds.iter();
    let others = holds.filter(|other| other.process == hold.process && other.key != hold.key);
    renewals(facts, hold).map(Request::period).filter(|ours| meet(ours, period)).any(|ours| {
        others.clone().any(|other| {
            renewals(facts, other).any(|theirs| theirs.period() == ours)
                && facts.conflicts(hold.process, Keys::of(&other.key), &ours) > 0
        })
    })
}

/// Whether a lock was in an unanswered batch with another, whose TTL is too short for renewals that
/// take this long.
fn was_batched_with_a_short_ttl(
    facts: &Facts<'_>,
    hold: &Hold,
    renewal: Duration,
    period: &Period,
) -> bool {
    let unanswered = |hold| {
        renewals(facts, hold)
            .filter(|one| one.answer == Answer::Unknown && period.contains(&one.began))
            .map(Request::period)
    };
    facts.history.holds.iter().any(|other| {
        other.process == hold.process
            && other.owner != hold.owner
            && other.ttls.iter().any(|&ttl| renewal > ttl / 3)
            && unanswered(other).any(|theirs| unanswered(hold).any(|ours| ours == theirs))
    })
}

/// Returns the time from the first to the last effect of these faults within a period. Responses
/// that are merely slow do not count.
fn outage<'a>(
    hits: impl Iterator<Item = &'a Hit> + Clone,
    hangs: Duration,
    period: &Period,
) -> Option<Duration> {
    let hits = hits.filter(|hit| !matches!(hit.kind, FaultKind::Slow(_)));
    let first = hits.clone().map(|hit| hit.period.start()).min()?.max(period.start());
    let end = |hit: &Hit| hit.felt_until.min(*hit.period.end() + hangs);
    let last = hits.map(end).max()?.min(*period.end());
    Some(last.saturating_sub(*first))
}

/// Returns by how much the faults can delay one response in a period.
fn slowdown(facts: &Facts<'_>, process: usize, period: &Period) -> Duration {
    let faults = facts.history.faults.iter().filter(|fault| fault.affects(process));
    let delays = faults.filter_map(|fault| match fault.kind {
        FaultKind::Slow(by) if meet(&(fault.start()..=fault.end() + ms(by)), period) => {
            Some(ms(by))
        }
        _ => None,
    });
    delays.sum()
}

/// Whether the renewals of a process's locks need more than half of its slots in a period.
fn is_overloaded(facts: &Facts<'_>, process: usize, renewal: Duration, period: &Period) -> bool {
    let Some(slots) = facts.setup.max_requests else { return false };
    let holds = facts.history.holds.iter().filter(|hold| {
        hold.process == process
            && hold.terms.renewals.is_some()
            && meet(&(hold.received..=hold.ended), period)
    });
    let interval = |hold: &Hold| {
        let ttl = *hold.ttls.iter().min().unwrap();
        if let Some(Renewals::Every(percent)) = hold.terms.renewals {
            ttl * percent.into() / 100
        } else {
            ttl / 3
        }
    };
    // On a register, a renewal keeps its slot while it waits for another holder's write.
    let turns = |hold: &Hold| {
        let is_shared = holds.clone().any(|one| one.key == hold.key && one.owner != hold.owner);
        1 + u32::from(is_shared && matches!(facts.setup.store, Store::Register(_)))
    };
    let usage = |hold| (renewal * turns(hold)).div_duration_f64(interval(hold));
    let members = members_of_incomplete_sets(facts, process, period);
    let members = members.into_iter().map(|ttl| renewal.div_duration_f64(ttl / 3));
    let demand: f64 = holds.clone().map(usage).chain(members).sum();
    let has_batches = match &facts.setup.store {
        Store::Memory(features) => features.renew_batch,
        Store::Quorum { batches, .. } => *batches,
        Store::Register(setup) => setup.batches,
    };
    // Jitter keeps locks from sharing all of their requests.
    let per_request = if has_batches { 2.0 } else { 1.0 };
    demand / per_request > f64::from(u32::try_from(slots.min(32)).unwrap()) / 2.0
}

/// Returns the TTLs of the locks that a process renewed in a period, but that no caller received.
fn members_of_incomplete_sets(facts: &Facts<'_>, process: usize, period: &Period) -> Vec<Duration> {
    let renewals = facts.history.requests.values().flatten().filter(|one| {
        one.process == process && one.verb == Verb::Renew && meet(&one.period(), period)
    });
    let mut owners: Vec<_> = facts.history.holds.iter().map(|hold| Some(hold.owner)).collect();
    let mut ttls = Vec::new();
    for renewal in renewals {
        if !owners.contains(&renewal.owner) {
            owners.push(renewal.owner);
            ttls.push(renewal.ttl);
        }
    }
    ttls
}

/// Whether a majority of a quorum's nodes met no fault during a lease's last two TTLs, and had the
/// lease or could have been given it.
fn has_healthy_majority(facts: &Facts<'_>, hold: &Hold, at: Time, ttl: Duration) -> bool {
    let since = at.saturating_sub(2 * ttl);
    let is_spared = |node: usize, period: Period| {
        let mut hits = facts.hits(hold.process, Keys::ALL, period);
        hits.all(|hit| hit.node.is_some_and(|one| one != node))
    };
    let is_detach = |call: &Call| call.kind == CallKind::Detach(hold.owner);
    let is_resumed =
        facts.history.calls.iter().any(|one| is_detach(one) && one.began <= hold.received);
    let is_healthy = |node: &usize| {
        // A late request from before `detach` may have restored the lease with an unknown token.
        let stored = hold.samples.iter().flat_map(|sample| &sample.stored);
        let mut tokens = stored.filter(|one| one.node == *node).map(|one| one.token);
        let has_new_token = tokens.next().is_some_and(|first| tokens.any(|token| token != first));
        if is_resumed && has_new_token && !is_spared(*node, facts.asked(hold)..=hold.received) {
            return false;
        }

        let mut samples = hold.samples.iter().filter(|sample| sample.at >= since);
        let has_it = samples.all(|sample| sample.stored.iter().any(|one| one.node == *node));
        let audits = facts.history.audits.get(&hold.key).into_iter().flatten();
        let mut leases =
            audits.filter(|(time, _)| (since..=at).contains(time)).flat_map(|(_, all)| all);
        let was_free = since > hold.received + SECOND
            && !leases.any(|one| one.node == *node && one.owner != hold.owner);
        // A lost rollback keeps a claim away from its node for good.
        is_spared(*node, since..=at)
            && (has_it || was_free && is_spared(*node, facts.asked(hold)..=at))
    };
    (0..facts.setup.nodes()).filter(is_healthy).count() >= facts.setup.majority()
}

fn quiet(facts: &Facts<'_>, verdict: &mut Verdict, hold: &Hold) {
    let all: Vec<_> = renewals(facts, hold).collect();
    let release = facts.requests_of(hold.owner).find(|one| one.verb == Verb::Release);
    if let Some(late) =
        all.last().filter(|last| release.is_some_and(|release| last.number > release.number))
    {
        verdict.charge(
            Rule::Quiet,
            late.began,
            hold.process,
            format!("renews {} after its release", hold.key),
        );
    }
    let mut calls = facts.history.calls.iter();
    if let Some(detach) =
        calls.find(|call| call.kind == CallKind::Detach(hold.owner) && call.result.is_some())
        && let Some(returned) = detach.ended
        && all
            .iter()
            .any(|one| one.began <= returned && (one.began > detach.began || one.ended > returned))
    {
        verdict.charge(
            Rule::Quiet,
            returned,
            hold.process,
            format!("renews {} beyond `detach`", hold.key),
        );
    }
    let mut in_flight: Vec<Time> = Vec::new();
    for one in all.iter().filter(|one| (hold.received..=hold.ended).contains(&one.began)) {
        in_flight.retain(|ended| *ended > one.began);
        in_flight.push(one.ended);
        if in_flight.len() > 2 {
            verdict.charge(
                Rule::Limit,
                one.began,
                hold.process,
                format!("has three renewals of {} in flight", hold.key),
            );
            return;
        }
    }
}
