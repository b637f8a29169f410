//! The rules that healthy processes keep their locks, get answers, are served, and clean up.

use std::time::Duration;

use super::{Facts, Rule, Violation};
use crate::history::{Call, CallKind, Hold, Period, Revocation, Sample, Stored, Time, meet};
use crate::scenario::{Fault, FaultKind, Mode, Store, Wait, ms};

const SECOND: Duration = Duration::from_secs(1);

/// The client's default request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The slowest response that a renewed lock must survive.
const LONGEST_RESPONSE: Duration = Duration::from_secs(5);

/// How long the effects of a fault can last: the longest TTL, and then a quorum's or a login's
/// backoff.
const AFTERMATH: Duration = Duration::from_secs(35);

pub(super) fn check(facts: Facts<'_>, found: &mut Vec<Violation>) {
    let history = facts.history;
    found.extend(history.holds.iter().filter_map(|hold| kept(facts, hold)));
    for call in &history.calls {
        found.extend(answered(facts, call).or_else(|| deadline(facts, call)));
        found.extend(served(facts, call));
    }
    for (key, audits) in &history.audits {
        let leases = audits.iter().flat_map(|(at, leases)| leases.iter().map(|lease| (*at, lease)));
        found.extend(leases.filter_map(|(at, lease)| freed(facts, key, at, lease)).take(1));
    }
    for text in &history.leftovers {
        found.push(Violation::new(Rule::Leftovers, history.end, 0, format!("or another: {text}")));
    }
    if let Some(text) = history.panics.first() {
        found.push(Violation::new(Rule::Calm, history.end, 0, format!("or another {text}")));
    }
}

fn kept(facts: Facts<'_>, hold: &Hold) -> Option<Violation> {
    let (ttl, (at, loss), process) = (hold.renewed_for?, hold.loss.clone()?, hold.process);
    let last_lease = at.saturating_sub(ttl)..=at;
    let response = facts.setup.round_trip(process) + slowdown(facts, process, &last_lease);
    let renewal = response * facts.setup.round_trips() * races(facts, hold, &last_lease);
    // A grant can take so long that no time is left to renew it. The last quarter of a lease is for
    // stopping, and for replacing a dead connection.
    let trusted = hold.samples.first().map_or(hold.received, |sample| sample.trusted_until);
    let was_too_late = at <= trusted && trusted - hold.received < ttl / 4 + renewal.max(ttl / 4);
    let is_out = facts.hits(process, last_lease.clone()).any(|hit| !hit.is_slow)
        // The retry may come just too early, and may have to connect.
        && facts.outage(process, at, ttl) + 4 * renewal > ttl / 2
        && !has_healthy_majority(facts, hold, at, ttl);
    let is_admitted = facts.may_have_vanished(hold, at)
        || was_too_late
        || is_out
        || renewal > ttl / 3
        || response > LONGEST_RESPONSE
        // Requests that hang or are slow keep their slots for a whole timeout.
        || is_overloaded(facts, process, &last_lease);
    let text = format!("loses {}: {loss}", hold.key);
    (!is_admitted).then(|| Violation::new(Rule::Kept, at, process, text))
}

/// Returns by how much the faults can delay one response in a period.
fn slowdown(facts: Facts<'_>, process: usize, period: &Period) -> Duration {
    let faults = facts.faults.iter().filter(|fault| fault.affects(process));
    let faults = faults.filter(|fault| meet(&(fault.start()..=fault.end()), period));
    faults.map(|fault| if let FaultKind::Slow(by) = fault.kind { ms(by) } else { ms(0) }).sum()
}

/// Returns how often a renewal may have to start again, because others write the same record.
fn races(facts: Facts<'_>, hold: &Hold, period: &Period) -> u32 {
    let Store::Register(setup) = facts.setup.store else { return 1 };
    // An undo is retried for a minute after its call.
    let recently = period.start().saturating_sub(60 * SECOND)..=*period.end();
    let is_rival = |call: &&Call| {
        matches!(call.kind, CallKind::Use | CallKind::UseAndLeave | CallKind::Recipe)
            && call.keys.contains(&hold.key)
            && meet(&call.period(), &recently)
    };
    // A recipe that has lost its lock starts again as a new owner, while the old one is undone.
    let is_former = |other: &&Hold| {
        other.key == hold.key
            && other.loss.is_some()
            && other.received < hold.received
            && recently.contains(&other.ended)
    };
    let former = facts.history.holds.iter().filter(is_former).count();
    match facts.history.calls.iter().filter(is_rival).count() + former {
        1 => 1,
        _ if setup.exclusive => 2,
        _ if hold.mode == Mode::Exclusive => 3,
        // The manual says that such a store does not suit busy shared locks and semaphores.
        _ => 1_000,
    }
}

/// Whether a majority of a quorum's nodes had the lease and met no fault during its last two TTLs.
fn has_healthy_majority(facts: Facts<'_>, hold: &Hold, at: Time, ttl: Duration) -> bool {
    let since = at.saturating_sub(2 * ttl);
    let is_healthy = |node: &usize| {
        let has_it = |sample: &Sample| sample.stored.iter().any(|one| one.node == *node);
        facts.hits(hold.process, since..=at).all(|hit| hit.node.is_some_and(|one| one != *node))
            && hold.samples.iter().rev().take_while(|sample| sample.at >= since).all(has_it)
    };
    (0..facts.setup.nodes()).filter(is_healthy).count() >= facts.setup.majority()
}

fn answered(facts: Facts<'_>, call: &Call) -> Option<Violation> {
    let error = call.result.as_ref()?.as_ref().err().filter(|error| !error.is_held_by_another())?;
    let (at, process) = (call.ended?, call.process);
    let violation = Violation::new(Rule::Answered, at, process, format!("fails: {error}"));
    let is_denied =
        error.is_denied() && facts.faults.iter().any(|one| one.kind == FaultKind::Rotation);
    if matches!(call.kind, CallKind::Acquire { .. }) && !error.is_unavailable() && !is_denied {
        return Some(violation);
    }
    let is_revoked =
        |one: &Revocation| call.keys.contains(&one.key) && call.period().contains(&one.at);
    let limit = match call.kind {
        // An operator can revoke a quorum's grant before its nodes have agreed on the token.
        CallKind::Acquire { wait: Wait::No, .. }
            if facts.setup.nodes() > 1 && facts.history.revocations.iter().any(is_revoked) =>
        {
            return None;
        }
        // A key that has changed hands may be too busy for its former holder to write to it.
        CallKind::Release { .. } if has_changed_hands(facts, call) => return None,
        CallKind::Release { nodes, .. } if !error.is_lost() && nodes != Some(0) => REQUEST_TIMEOUT,
        // The last attempt of a bounded wait has less time.
        CallKind::Acquire { wait: Wait::No | Wait::Forever, ttl } => REQUEST_TIMEOUT.min(ttl / 3),
        _ => return None,
    };
    let tries = match call.kind {
        // An operation on a register starts again after each race that it loses, and backs off.
        _ if matches!(facts.setup.store, Store::Register(_)) => {
            let (key, period) = (&call.keys[0], call.period());
            6 + backlog(facts, process, key, &period) + joint_writes(facts, process, key, &period)
        }
        // A quorum may have to raise its token, and repeats a split vote for most of a second.
        _ if facts.setup.nodes() > 1 => 8,
        // A single attempt shares its timeout with the client's own release or undo of the key.
        CallKind::Acquire { wait: Wait::No, .. } => 3,
        // A release shares its timeout with a renewal that is in flight.
        CallKind::Release { .. } => 2,
        _ => 1,
    };
    let is_admitted = facts.is_disturbed(process, call.began.saturating_sub(AFTERMATH)..=at)
        || is_overloaded(facts, process, &(call.began.saturating_sub(5 * SECOND)..=at))
        || facts.setup.operation(process) * tries >= limit.mul_f64(0.98);
    (!is_admitted).then_some(violation)
}

/// Whether another process got the key during a call, on a register that cannot lock its records.
fn has_changed_hands(facts: Facts<'_>, call: &Call) -> bool {
    let is_successor = |hold: &Hold| {
        hold.mode == Mode::Exclusive
            && hold.process != call.process
            && hold.key == call.keys[0]
            && call.period().contains(&hold.received)
    };
    matches!(facts.setup.store, Store::Register(setup) if !setup.exclusive)
        && facts.history.holds.iter().any(is_successor)
}

/// Returns how often other readers or permit holders write a key's record in a period. Without
/// `update_exclusive`, each of those writes can cost a process a race.
fn joint_writes(facts: Facts<'_>, process: usize, key: &str, period: &Period) -> u32 {
    let is_racy = matches!(facts.setup.store, Store::Register(setup) if !setup.exclusive);
    let rivals = facts.history.holds.iter().filter(|hold| {
        is_racy
            && hold.mode != Mode::Exclusive
            && hold.process != process
            && hold.key == key
            && meet(&(hold.received..=hold.ended), period)
    });
    2 * u32::try_from(rivals.count()).unwrap()
}

fn deadline(facts: Facts<'_>, call: &Call) -> Option<Violation> {
    let CallKind::Acquire { wait: Wait::AtMost(wait), .. } = call.kind else { return None };
    let (took, limit) = (call.ended? - call.began, (ms(wait) + SECOND).mul_f64(1.011) + ms(3));
    let was_paused = facts.hits(call.process, call.period()).any(|hit| hit.node.is_none());
    (took > limit && !was_paused).then(|| {
        let text = format!("waits {took:.3?} for {}, with a limit of {wait} ms", call.keys[0]);
        Violation::new(Rule::Deadline, call.began + limit, call.process, text)
    })
}

/// Returns how long a healthy process may take to claim a free key, or to give one up.
fn reaction_time(facts: Facts<'_>) -> Duration {
    let slowest = (0..facts.setup.processes.len()).map(|id| facts.setup.operation(id)).max();
    3 * SECOND + 10 * slowest.unwrap()
}

/// Whether a process uses as many locks during a period as it may send requests at once. Its
/// requests may then queue for any length of time.
pub(super) fn is_overloaded(facts: Facts<'_>, process: usize, period: &Period) -> bool {
    let uses = facts.history.calls.iter().filter(|call| {
        matches!(call.kind, CallKind::Use | CallKind::UseAndLeave | CallKind::Recipe)
            && call.process == process
            && meet(&call.period(), period)
    });
    let is_instant =
        facts.setup.round_trip(process).is_zero() && !facts.is_disturbed(process, period.clone());
    let locks: usize = uses.map(|call| call.keys.len()).sum();
    !is_instant && facts.setup.max_requests.is_some_and(|max| locks >= max)
}

/// Returns how many operations a process may have ahead of its next one on a key of a register,
/// where it sends them one at a time. Each recent acquisition that failed can leave two releases,
/// and so can a reader or permit holder, since the next one need not wait for it.
fn backlog(facts: Facts<'_>, process: usize, key: &str, period: &Period) -> u32 {
    let Store::Register(_) = facts.setup.store else { return 0 };
    let recently = period.start().saturating_sub(AFTERMATH)..=*period.end();
    let joint = facts.history.holds.iter().filter(|hold| {
        hold.mode != Mode::Exclusive
            && (hold.process, &*hold.key) == (process, key)
            && recently.contains(&hold.ended)
    });
    let failed = failed_acquisitions(facts, process, period, |other| other == key);
    2 * (failed + u32::try_from(joint.count()).unwrap())
}

/// Returns the same for the releases that wait for one of a limited number of request slots.
fn slot_backlog(facts: Facts<'_>, process: usize, period: &Period) -> u32 {
    let Some(slots) = facts.setup.max_requests else { return 0 };
    2 * failed_acquisitions(facts, process, period, |_| true) / u32::try_from(slots).unwrap()
}

/// Counts a process's acquisitions that failed in a period or shortly before it.
fn failed_acquisitions(
    facts: Facts<'_>,
    process: usize,
    period: &Period,
    is_key: impl Fn(&str) -> bool,
) -> u32 {
    let period = period.start().saturating_sub(AFTERMATH)..=*period.end();
    let acquisitions = facts.history.calls.iter().filter(|call| {
        matches!(call.kind, CallKind::Acquire { .. })
            && call.process == process
            && is_key(&call.keys[0])
            && meet(&call.period(), &period)
            && !matches!(call.result, Some(Ok(())))
    });
    u32::try_from(acquisitions.count()).unwrap()
}

fn served(facts: Facts<'_>, call: &Call) -> Option<Violation> {
    let CallKind::Acquire { .. } = call.kind else { return None };
    let (key, limit) = (&call.keys[0], reaction_time(facts));
    if call.ended.is_some_and(|ended| ended - call.began < limit) {
        return None;
    }
    let mut free_since = None;
    for (at, leases) in facts.history.audits.get(key)? {
        if !leases.is_empty() || !call.period().contains(at) {
            free_since = None;
            continue;
        }
        let since = *free_since.get_or_insert(*at);
        let is_active =
            |hold: &Hold| hold.key == *key && meet(&(hold.received..=hold.ended), &(since..=*at));
        let recently = since.saturating_sub(AFTERMATH)..=*at;
        if *at - since < limit {
            continue;
        }
        // The place at the head of a queue may belong to any process.
        if facts.history.holds.iter().any(is_active)
            || (0..facts.setup.processes.len()).any(|id| facts.is_disturbed(id, recently.clone()))
            || is_overloaded(facts, call.process, &(since..=*at))
            || facts.lost_data(&recently)
        {
            free_since = Some(*at);
            continue;
        }
        let text = format!("waits for {key}, which has been free since {since:.3?}");
        return Some(Violation::new(Rule::Served, *at, call.process, text));
    }
    None
}

fn freed(facts: Facts<'_>, key: &str, at: Time, lease: &Stored) -> Option<Violation> {
    let (process, asked) = facts.history.owners[&lease.owner];
    // The owner belongs to one of the uses that were under way when its token was generated.
    let uses = facts.history.calls.iter().filter(|call| {
        matches!(call.kind, CallKind::Use | CallKind::UseAndLeave)
            && call.process == process
            && call.period().contains(&asked)
            && call.keys.iter().any(|one| one == key)
    });
    let end = |call: &Call| call.ended.filter(|_| call.kind == CallKind::Use).unwrap_or(Time::MAX);
    let ended = uses.map(end).max()?;
    let queued = || {
        let period = ended..=at;
        let ahead = backlog(facts, process, key, &period) + slot_backlog(facts, process, &period);
        facts.setup.operation(process) * (ahead + joint_writes(facts, process, key, &period))
    };
    let took = at.saturating_sub(ended);
    if took < reaction_time(facts) || took < reaction_time(facts) + queued() {
        return None;
    }
    // A release is retried in the background, after pauses that may double each time.
    let last_retry = (ended + (at - ended) / 2).saturating_sub(reaction_time(facts));
    let is_undone_by = |fault: &Fault| {
        (fault.kind == FaultKind::Crash && fault.affects(process) || fault.kind.loses_data())
            && (asked..=at).contains(&fault.start())
    };
    let is_admitted = facts.is_disturbed(process, last_retry..=at)
        || facts.faults.iter().any(is_undone_by)
        || is_overloaded(facts, process, &(ended..=at));
    let (owner, node) = (lease.owner.to_string(), lease.node);
    let text = format!("left {key} at {ended:.3?}, but n{node} still has its lease as {owner:.6}");
    (!is_admitted).then(|| Violation::new(Rule::Freed, at, process, text))
}
