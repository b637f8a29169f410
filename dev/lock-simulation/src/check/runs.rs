//! The rules for work that a call supervises: when it is dropped, and what its call returns.

use std::collections::BTreeSet;
use std::time::Duration;

use lock_core::Error;
use lock_core::loss::Loss;

use super::facts::{SECOND, TICK, at_least, at_most};
use super::{Excuse, Facts, Rule, Scope, Severity, Verdict};
use crate::history::{Answer, Call, CallKind, Hold, Request, Time, Verb, meet};
use crate::keys::Keys;
use crate::scenario::{Attention, ms};

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    let mut work = vec![Vec::new(); facts.history.calls.len()];
    for hold in &facts.history.holds {
        outlived(facts, verdict, hold);
        bounded(facts, verdict, hold);
        if let Some(index) = hold.terms.supervisor {
            work[index].push(hold);
            stopped(facts, verdict, hold, &facts.history.calls[index]);
        }
    }
    for (index, (call, work)) in facts.history.calls.iter().zip(work).enumerate() {
        returned(facts, verdict, call, &work);
        match call.kind {
            CallKind::Run(takes) | CallKind::Set { takes, .. } => {
                let task = facts.history.holds.iter().find(|hold| hold.terms.parent == Some(index));
                reported(facts, verdict, call, &work, task, takes);
            }
            CallKind::Drain(run) => drained(facts, verdict, call, run),
            _ => {}
        }
    }
    let requests = facts.history.requests.iter();
    for (key, renewal) in requests.flat_map(|(key, all)| all.iter().map(move |one| (key, one))) {
        if renewal.verb == Verb::Renew && renewal.answer == Answer::No {
            waited_after_loss(facts, verdict, key, renewal);
        }
    }
}

/// Checks that a set stops waiting for further keys once the renewal of one has been rejected.
fn waited_after_loss(facts: &Facts<'_>, verdict: &mut Verdict, key: &str, renewal: &Request) {
    let history = facts.history;
    let owner = renewal.owner.unwrap();
    // A set releases its gate, and may give its permits back.
    let mut requests = facts.requests_of(owner);
    let is_released = requests.any(|one| one.verb == Verb::Release && one.began <= renewal.ended);
    if is_released || history.holds.iter().any(|hold| hold.owner == owner) {
        return;
    }
    // The owner belongs to one of the uses that were in progress when its token was generated.
    let (process, asked) = history.owners[&owner];
    let uses = history.calls.iter().filter(|call| {
        call.process == process
            && call.period().contains(&asked)
            && call.keys.iter().any(|one| one == key)
    });
    let first = uses.min_by_key(|call| *call.period().end());
    let Some(set) = first.filter(|call| matches!(call.kind, CallKind::Set { .. })) else { return };
    let period = renewal.began..=renewal.ended + SECOND + 10 * facts.slowest();
    if set.period().contains(period.end()) {
        let text = format!("goes on waiting for its set, although it has lost {key}");
        verdict
            .charge(Rule::Stopped, *period.end(), process, text)
            .unless(Excuse::Fault, facts.is_disturbed(process, set.key_set(), &period))
            .unless(Excuse::Crowded, facts.is_crowded(process, &period));
    }
}

fn outlived(facts: &Facts<'_>, verdict: &mut Verdict, hold: &Hold) {
    let mut releases = facts.requests_of(hold.owner).filter(|one| one.verb == Verb::Release);
    if let Some(release) = releases.next().filter(|release| release.began < hold.ended) {
        verdict.charge(
            Rule::Outlived,
            release.began,
            hold.process,
            format!("releases {} while it is in use", hold.key),
        );
    }
}

/// Checks that a job's task finds the lock lost once `at_most` has passed and the run is recorded.
fn bounded(facts: &Facts<'_>, verdict: &mut Verdict, hold: &Hold) {
    let (Some(limit), Some(_)) = (hold.terms.at_most, hold.terms.parent) else { return };
    // The end of a run can include the last second of `at_least`.
    let end = hold.received + at_most(limit + SECOND) + 20 * facts.slowest();
    if let Some(late) = hold.samples.iter().find(|sample| sample.at > end) {
        let scope = Scope::of_recipe(facts, Keys::of(&hold.key), hold.received..=late.at);
        let text = format!("still holds {} for a task, beyond `at_most`", hold.key);
        verdict
            .charge(Rule::Stopped, late.at, hold.process, text)
            .within_envelope(facts, &scope)
            .severity(Severity::Blocking);
    }
}

/// Checks that work was dropped when its lock was lost, or its grace period had ended.
fn stopped(facts: &Facts<'_>, verdict: &mut Verdict, hold: &Hold, call: &Call) {
    let after_loss = hold.loss.as_ref().map(|(at, loss)| match loss {
        None | Some(Loss::Expired { .. } | Loss::GaveUp { .. }) => *at + at_most(hold.ttls[0] / 10),
        _ => *at + TICK,
    });
    let after_shutdown = call.shutdown.map(|(at, grace)| at.max(hold.received) + at_most(grace));
    if let Some(limit) =
        after_loss.into_iter().chain(after_shutdown).min().filter(|limit| hold.ended > *limit)
    {
        verdict
            .charge(
                Rule::Stopped,
                limit,
                hold.process,
                format!("goes on with its work on {}", hold.key),
            )
            .unless(Excuse::Paused, facts.was_paused(hold.process, &(hold.received..=hold.ended)));
    }
}

/// Checks that a call returns soon after its shutdown, and a replica or candidate no sooner.
fn returned(facts: &Facts<'_>, verdict: &mut Verdict, call: &Call, work: &[&Hold]) {
    let process = call.process;
    let ended = *call.period().end();
    let Some((shutdown, grace)) = call.shutdown else {
        if let (CallKind::Elect | CallKind::Serve, Some(result)) = (call.kind, &call.result) {
            let is_denied = result.as_ref().is_err_and(Error::is_denied);
            verdict
                .charge(
                    Rule::Reported,
                    ended,
                    process,
                    format!("leaves {} unasked: {result:?}", call.keys[0]),
                )
                .unless(
                    Excuse::Fault,
                    is_denied && facts.is_disturbed(process, call.key_set(), &call.period()),
                );
        }
        return;
    };
    let mut requests = call.keys.iter().flat_map(|key| facts.requests(key));
    let is_active = requests.any(|one| {
        one.process == process
            && one.verb == Verb::Release
            && meet(&one.period(), &(shutdown..=ended))
    }) || work.iter().any(|hold| hold.ended >= shutdown)
        || call.kind == CallKind::Serve;
    // A release may wait for a renewal and has to undo strays. A replica also records its attempt.
    let writes = if call.kind == CallKind::Serve { 10 * SECOND } else { Duration::ZERO };
    let limit = shutdown
        + at_most(
            grace
                + if is_active {
                    writes + 5 * facts.setup.timeout(process)
                } else {
                    Duration::ZERO
                },
        );
    if ended > limit {
        let period = shutdown..=ended;
        verdict
            .charge(
                Rule::Stopped,
                limit,
                process,
                format!("has not returned from {:?} since {shutdown:.3?}", call.kind),
            )
            .unless(Excuse::Paused, facts.was_paused(process, &period))
            .unless(Excuse::Crowded, facts.is_crowded(process, &period));
    }
}

/// Checks the result of `run`, on one key or a set. The work lasts until its task has ended.
fn reported(
    facts: &Facts<'_>,
    verdict: &mut Verdict,
    call: &Call,
    work: &[&Hold],
    task: Option<&Hold>,
    takes: Duration,
) {
    let (Some(result), Some(ended)) = (&call.result, call.ended) else { return };
    let process = call.process;
    let period = call.period();
    let keys: BTreeSet<_> = call.keys.iter().filter(|key| !key.ends_with("/gate")).collect();
    let more_permits = match call.kind {
        CallKind::Set { permits: Some(permits), .. } => permits.count as usize - 1,
        _ => 0,
    };
    let has_all = work.iter().map(|hold| &hold.key).collect::<BTreeSet<_>>() == keys
        && work.len() == keys.len() + more_permits;
    let is_whole = has_all && work.iter().all(|hold| hold.ended >= hold.received + takes);
    let was_told = |hold: &&Hold| {
        hold.terms.attention != Attention::Blind
            && hold.loss.as_ref().is_some_and(|(at, _)| *at < hold.ended)
    };
    let is_possible = (has_all || work.is_empty())
        && match result {
            Ok(_) => {
                is_whole && !work.iter().any(was_told) && task.is_none_or(|one| one.ended <= ended)
            }
            Err(error) if error.is_cancelled() => call.shutdown.is_some_and(|(at, grace)| {
                let outlasts = |hold: &Hold| hold.ended >= at + at_least(grace);
                work.iter().copied().all(outlasts) || task.is_some_and(outlasts)
            }),
            Err(error) if error.is_timed_out() => {
                let wait = if let CallKind::Set { wait, .. } = call.kind {
                    wait
                } else {
                    Some(Duration::ZERO)
                };
                work.is_empty() && wait.is_some_and(|wait| ended >= call.began + at_least(wait))
            }
            // `Kept` and `FalseLoss` judge a loss that the work was told of.
            Err(error) => {
                error.is_lost() && work.iter().copied().chain(task).any(|hold| hold.loss.is_some())
            }
        };
    if is_possible {
        return;
    }
    let mut charge = verdict.charge(
        Rule::Reported,
        ended,
        process,
        format!("gets {result:?} from {:?}", call.kind),
    );
    if result
        .as_ref()
        .is_err_and(|error| error.is_lost() || work.is_empty() && !error.is_timed_out())
    {
        let mut revocations = facts.history.revocations.iter();
        let is_hasty = matches!(call.kind, CallKind::Set { wait: Some(_), .. })
            && facts.setup.operation(process) * 3 > ms(100);
        let is_slow_grant = call.keys.iter().flat_map(|key| facts.requests(key)).any(|one| {
            one.process == process
                && one.is_grant()
                && period.contains(&one.ended)
                && one.ended - one.began > one.ttl / 3
        });
        // One key may use only a share of the slots, and a quorum's split vote can keep it for long.
        let is_behind = facts.setup.max_requests.is_some()
            && call.keys.iter().flat_map(|key| facts.requests(key)).any(|one| {
                one.process == process && one.began < call.began && one.ended > call.began + ms(100)
            });
        charge
            .unless(Excuse::SlowGrant, is_slow_grant && result.as_ref().is_err_and(Error::is_lost))
            .unless(Excuse::Fault, facts.is_disturbed(process, call.key_set(), &period))
            .unless(Excuse::Crowded, is_behind || facts.is_crowded(process, &period))
            .unless(
                Excuse::Revoked,
                revocations.any(|one| call.keys.contains(&one.key) && one.at <= ended),
            )
            .unless(Excuse::Races, facts.conflicts(process, call.key_set(), &period) > 0)
            .unless(Excuse::SlowLink, is_hasty || facts.setup.operation(process) * 6 > ms(600));
    }
}

/// Checks that `drain` has waited for the tasks and the release of a run.
fn drained(facts: &Facts<'_>, verdict: &mut Verdict, call: &Call, run: usize) {
    let returned: Time = *call.period().end();
    // A replica's earlier attempts are long over.
    let is_served = facts.history.calls[run].kind == CallKind::Serve;
    let holds = facts.history.holds.iter().filter(|_| call.result.is_some());
    let holds = holds.filter(|hold| !is_served || hold.ended > call.began);
    for hold in holds.filter(|hold| [hold.terms.supervisor, hold.terms.parent].contains(&Some(run)))
    {
        let mut requests = facts.requests_of(hold.owner);
        if hold.ended > returned
            || !requests.any(|one| one.verb == Verb::Release && one.ended <= returned)
        {
            verdict
                .charge(
                    Rule::Freed,
                    returned,
                    call.process,
                    format!("has drained while it holds {}", hold.key),
                )
                .unless(
                    Excuse::Fault,
                    hold.ended <= returned
                        && facts.is_disturbed(call.process, call.key_set(), &call.period()),
                );
        }
    }
}
