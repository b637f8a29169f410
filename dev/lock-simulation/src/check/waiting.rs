//! The rules that waiters are served promptly, in order, and without busy polling.

use std::collections::{BTreeMap, BTreeSet};

use lock_core::Fairness;

use super::facts::SECOND;
use super::{Excuse, Facts, Rule, Scope, Verdict};
use crate::history::{Answer, Call, CallKind, Period, Recipe, Request, Time, Verb, meet};
use crate::keys::Keys;
use crate::scenario::{Features, LockUse, Mode, Order, RegisterSetup, Retry, Store, Wait, ms};

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for (index, call) in facts.history.calls.iter().enumerate() {
        served(facts, verdict, index, call);
        if let CallKind::Acquire(usage) | CallKind::UntilFree(usage) = call.kind {
            by_key.entry(&call.keys[0]).or_default().push((call, usage));
        }
    }
    for calls in by_key.values() {
        for (index, earlier) in calls.iter().enumerate() {
            let during = calls[index + 1..]
                .iter()
                .take_while(|(later, _)| earlier.0.period().contains(&later.began));
            during.for_each(|later| order(facts, verdict, *earlier, *later));
        }
    }
    for (key, requests) in &facts.history.requests {
        let waiters = waiters(facts, requests);
        notified(facts, verdict, key, &waiters);
        turns(facts, verdict, key, &waiters);
        facts.processes().for_each(|process| polling(verdict, key, requests, process));
    }
}

fn served(facts: &Facts<'_>, verdict: &mut Verdict, index: usize, call: &Call) {
    let has_hints = match facts.setup.store {
        Store::Memory(Features { hints, .. }) => hints,
        Store::Register(RegisterSetup { queue, watch, .. }) => queue || watch,
        Store::Quorum { .. } => false,
    };
    let default = if has_hints { 2 * SECOND } else { ms(250) };
    let delay = match call.kind {
        CallKind::Acquire(LockUse { retry: Retry::Fixed(delay), .. }) => ms(delay),
        CallKind::Acquire(_) | CallKind::UntilFree(_) => default,
        CallKind::Elect | CallKind::Work { recipe: Recipe::RunJob, .. } => default + SECOND,
        _ => return,
    };
    let key = &call.keys[0];
    // `until_free` steps aside while permits hold the key, and returns to the end of the queue.
    let may_requeue = matches!(call.kind, CallKind::UntilFree(_)) && facts.is_semaphore(key);
    let is_behind_slower = facts.history.calls.iter().enumerate().any(|(number, other)| {
        let CallKind::Acquire(usage) = other.kind else { return false };
        let is_ahead = number < index && other.period().contains(&call.began)
            || may_requeue && call.period().contains(&other.began);
        matches!(usage.retry, Retry::Fixed(theirs) if ms(theirs) > delay)
            && (other.process, &other.keys) == (call.process, &call.keys)
            && is_ahead
    });
    // A waiter behind the head checks the queue after three delays. It lets a slower head skip one
    // such check.
    let delays = if is_behind_slower { 6 } else { 3 };
    let limit = delays * delay.max(default) + ms(100) + 10 * facts.slowest();
    let end = call.shutdown.map_or(*call.period().end(), |(at, _)| at);
    let end = facts.history.runs.iter().find(|run| run.call == index).map_or(end, |run| run.began);
    let audits = facts.history.audits.get(key).into_iter().flatten();
    let mut free_since = None;
    for (at, leases) in audits.filter(|(at, _)| (call.began..=end).contains(at)) {
        let since = *free_since.get_or_insert(*at);
        if !leases.is_empty() {
            free_since = None;
        } else if *at - since >= limit {
            free_since = Some(*at);
            let period = since..=*at;
            let holds = facts.history.holds.iter().filter(|hold| hold.key == *key);
            let is_in_use = facts
                .requests(key)
                .iter()
                .any(|one| one.is_grant() && meet(&one.period(), &period))
                || holds.into_iter().any(|hold| {
                    hold.process == call.process
                        && meet(&(hold.received..=hold.ended), &period)
                        && hold.terms.supervisor.is_some()
                });
            if !is_in_use {
                let text = format!("waits for {key}, which has been free since {since:.3?}");
                verdict
                    .charge(Rule::Served, *at, call.process, text)
                    .within_envelope(facts, &Scope { period, ..Scope::of_call(facts, call) });
            }
        }
    }
}

/// An owner's wait in the store, from its first attempt there until it was granted the key or left.
struct Waiter<'a> {
    joined: &'a Request,
    period: Period,
    /// The number of the request that ended the wait.
    last: u64,
    /// When it sent the first request that is known to have taken it out of the queue.
    left: Time,
}

fn waiters<'a>(facts: &Facts<'a>, requests: &'a [Request]) -> Vec<Waiter<'a>> {
    let mut seen = BTreeSet::new();
    let joins = requests.iter().filter(|one| matches!(one.verb, Verb::Listen | Verb::Enqueue));
    let first_joins =
        joins.filter(|one| one.answer != Answer::Yes && seen.insert(one.owner.unwrap().as_u64()));
    let waiter = |joined: &'a Request| {
        let mut ends = facts.requests_of(joined.owner.unwrap()).filter(|one| {
            // The request to join can overtake a hand-over that is already on its way.
            let is_overtaken = one.is_grant() && one.ended > joined.began;
            is_overtaken
                || one.number > joined.number && (one.is_grant() || one.verb == Verb::Release)
        });
        let end = ends.clone().next();
        let period = joined.ended..=end.map_or(Time::MAX, |end| end.began);
        let last = end.map_or(u64::MAX, |end| end.number);
        let answered = ends.find(|one| matches!(one.answer, Answer::Yes | Answer::No));
        Waiter { joined, period, last, left: answered.map_or(Time::MAX, |one| one.began) }
    };
    first_joins.map(waiter).collect()
}

fn notified(facts: &Facts<'_>, verdict: &mut Verdict, key: &str, waiters: &[Waiter<'_>]) {
    // Without a watch, a register's waiters poll.
    if waiters.is_empty() || matches!(facts.setup.store, Store::Register(setup) if !setup.watch) {
        return;
    }
    let requests = facts.requests(key);
    let releases = requests
        .iter()
        .filter(|one| one.verb == Verb::Release && one.is_exclusive && one.answer == Answer::Yes);
    for release in releases {
        let period = release.began..=release.ended + ms(60) + 4 * facts.slowest();
        let is_waiting = |one: &&Waiter<'_>| {
            one.joined.answer == Answer::No
                && *one.period.start() < release.began
                && one.period.end() > period.end()
        };
        let Some(waiter) = waiters.iter().find(is_waiting) else { continue };
        let is_next = |one: &Request| {
            (one.is_attempt() || one.verb == Verb::Receive) && meet(&one.period(), &period)
        };
        if requests.iter().any(is_next) {
            continue;
        }
        // The key is offered to a waiter for a second, even if it has just given up.
        let recently = release.began.saturating_sub(SECOND + 4 * facts.slowest())..=*period.end();
        let recent = waiters.iter().filter(|one| one.left >= *recently.start());
        let first = recent.map(|one| one.joined.began).min();
        let users: BTreeSet<_> = requests.iter().map(|one| one.process).collect();
        let is_register = matches!(facts.setup.store, Store::Register(_));
        let scope = Scope {
            processes: users.into_iter().collect(),
            // The tasks that follow a register's keys share a few slots.
            keys: if is_register { Keys::ALL } else { Keys::of(key) },
            period: first.unwrap_or(release.began).min(*recently.start())..=*period.end(),
            ttl: waiter.joined.ttl,
        };
        let text = format!("has not tried {key}, which was released at {:.3?}", release.ended);
        verdict
            .charge(Rule::Notified, *period.end(), waiter.joined.process, text)
            .within_envelope(facts, &scope);
    }
}

/// Whether a grant from the store's queue can lapse before a process has confirmed it.
fn is_too_slow_to_confirm(facts: &Facts<'_>, process: usize) -> bool {
    facts.setup.operation(process) * 3 > SECOND
}

/// Checks that a client stops passing a key among its own waiters while another is queued.
fn turns(facts: &Facts<'_>, verdict: &mut Verdict, key: &str, waiters: &[Waiter<'_>]) {
    for waiter in waiters
        .iter()
        .filter(|one| one.joined.verb == Verb::Enqueue && one.joined.answer == Answer::No)
    {
        let mut streak = 0;
        let mut whose = None;
        let grants = facts.requests(key).iter().filter(|one| {
            one.is_grant() && waiter.period.start() < &one.began && one.number < waiter.last
        });
        for grant in grants {
            let passes = grant.verb == Verb::Receive
                && grant.is_exclusive
                && grant.process != waiter.joined.process;
            // A lock that is resumed starts a new turn.
            let detach = CallKind::Detach(grant.owner.unwrap());
            let is_resumed = || facts.history.calls.iter().any(|call| call.kind == detach);
            if whose.replace(grant.process) != Some(grant.process) {
                streak = 0;
            }
            streak = if passes && !is_resumed() { streak + 1 } else { 0 };
            if streak > Fairness::TURN + 1 {
                let scope = Scope {
                    processes: vec![waiter.joined.process],
                    keys: Keys::of(key),
                    period: waiter.joined.began..=grant.began,
                    ttl: waiter.joined.ttl,
                };
                let text = format!("never ends its turn on {key}");
                verdict
                    .charge(Rule::Order, grant.began, grant.process, text)
                    .within_envelope(facts, &scope)
                    .unless(Excuse::Lapsed, is_too_slow_to_confirm(facts, waiter.joined.process));
                return;
            }
        }
    }
}

fn order(
    facts: &Facts<'_>,
    verdict: &mut Verdict,
    (first, one): (&Call, LockUse),
    (second, other): (&Call, LockUse),
) {
    let (Some(Ok(_)), Some(granted)) = (&second.result, second.ended) else { return };
    let has_queue = matches!(
        facts.setup.store,
        Store::Memory(Features { queue: true, .. })
            | Store::Register(RegisterSetup { queue: true, .. })
    );
    let is_ordered = has_queue
        && one.order == other.order
        && (one.order == Order::Fifo
            || one.order == Order::Default && first.process == second.process);
    let is_incompatible = one.mode == Mode::Exclusive || other.mode == Mode::Exclusive;
    let time_to_queue = ms(50) + 8 * facts.slowest();
    // A single or final attempt does not wait its turn.
    let has_waited = match other.wait {
        Wait::No => false,
        Wait::AtMost(wait) => granted < second.began + ms(wait).mul_f64(0.98),
        Wait::Forever => true,
    } && !matches!(other.retry, Retry::Few(_));
    if !(is_ordered
        && is_incompatible
        && has_waited
        && first.began + time_to_queue < second.began
        && granted + time_to_queue < *first.period().end())
    {
        return;
    }
    // `until_free` leaves the queue to permits, and returns only some time after its grant.
    let is_watcher = |call: &Call| matches!(call.kind, CallKind::UntilFree(_));
    if is_watcher(second) || is_watcher(first) && facts.is_semaphore(&first.keys[0]) {
        return;
    }
    let period = first.began..=granted;
    let scope = Scope {
        processes: vec![first.process, second.process],
        period: period.clone(),
        ..Scope::of_call(facts, first)
    };
    let mut revocations = facts.history.revocations.iter();
    let is_revoked = revocations.any(|one| one.key == first.keys[0] && period.contains(&one.at));
    let timeout = facts.setup.timeout(first.process).mul_f64(0.98);
    let has_timed_out = facts.requests(&first.keys[0]).iter().any(|one| {
        (one.process, one.answer) == (first.process, Answer::Unknown)
            && one.is_attempt()
            && period.contains(&one.began)
            && one.ended.saturating_sub(one.began) >= timeout
    });

    verdict
        .charge(
            Rule::Order,
            granted,
            second.process,
            format!(
                "gets {} before p{}, which has waited since {:.3?}",
                first.keys[0], first.process, first.began
            ),
        )
        .within_envelope(facts, &scope)
        .unless(Excuse::Lapsed, is_too_slow_to_confirm(facts, first.process))
        // An operator can revoke a grant before its owner has it.
        .unless(Excuse::Revoked, is_revoked)
        // On a register, a client's attempts for one key take turns, so the last can time out.
        .unless(Excuse::Crowded, has_timed_out)
        // Joining a register's queue takes a write. Without record locks, the queue also closes
        // while many waiters give up.
        .unless(
            Excuse::Races,
            facts.is_racy() || facts.conflicts(first.process, first.key_set(), &period) > 1,
        );
}

/// Checks that all of a process's waiters together make no more attempts than one would.
fn polling(verdict: &mut Verdict, key: &str, requests: &[Request], process: usize) {
    const WINDOW: usize = 30;
    let mut attempts = BTreeMap::<_, usize>::new();
    let mut recent = Vec::new();
    for request in requests {
        if request.is_grant() || request.verb == Verb::Release {
            recent.clear();
        } else if request.process == process && request.is_attempt() && request.answer == Answer::No
        {
            // The first delays of the default strategies are short.
            let count = attempts.entry(request.owner.unwrap().as_u64()).or_default();
            *count += 1;
            // During its own short delays, a new waiter may wake the head instead of trying itself.
            if *count == 1 {
                recent.pop();
            }
            recent.extend((*count > 6).then_some(request.began));
            recent.retain(|began| request.began < *began + SECOND);
            if recent.len() > WINDOW && recent.len() > WINDOW + wake_ups(requests, request) {
                verdict.charge(
                    Rule::Polling,
                    request.began,
                    process,
                    format!("has tried {key} {WINDOW} times in a second"),
                );
                return;
            }
        }
    }
}

/// Counts the releases of an attempt's process that ended in the second before it.
///
/// Each of them wakes the first waiter, and a stalled store can answer many undos at once.
fn wake_ups(requests: &[Request], attempt: &Request) -> usize {
    let second = attempt.began.saturating_sub(SECOND)..=attempt.began;
    requests
        .iter()
        .filter(|request| request.verb == Verb::Release && request.process == attempt.process)
        .filter(|release| second.contains(&release.ended))
        .count()
}
