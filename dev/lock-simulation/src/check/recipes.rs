//! The rules that jobs and idempotency keys have in common, and the one for stored responses.

use lock_core::ErrorKind;
use lock_recipes::{Rejection, Skipped};

use super::facts::{SECOND, at_least, at_most};
use super::{Excuse, Facts, Rule, Verdict};
use crate::history::{Answer, Call, CallKind, Recipe, Returned, Time, Verb, WorkRun, meet};
use crate::keys::Keys;
use crate::scenario::ms;

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    let runs = &facts.history.runs;
    for (index, run) in runs.iter().enumerate() {
        repeat(facts, verdict, run, &runs[..index]);
        spacing(facts, verdict, run, &runs[..index]);
        duration(facts, verdict, run);
    }
    for (index, call) in facts.history.calls.iter().enumerate() {
        reported(facts, verdict, index, call);
    }
    replays(facts, verdict);
}

/// Returns when a run's marker was written, if it was.
fn recorded_at(facts: &Facts<'_>, run: &WorkRun) -> Option<Time> {
    let writes =
        facts.requests(&run.marker).iter().filter(|one| one.is_exclusive && one.began >= run.ended);
    // A grant that is released again was undone.
    let is_kept = |owner| !facts.requests_of(owner).any(|one| one.verb == Verb::Release);
    // A repeated write can be answered before the original.
    writes.filter(|one| one.is_grant() && is_kept(one.owner.unwrap())).map(|one| one.ended).min()
}

/// Whether an unanswered write of a run's marker may still be there, because no undo was sent.
fn may_be_left(facts: &Facts<'_>, run: &WorkRun) -> bool {
    let is_never_undone = |owner| {
        let mut releases = facts.requests_of(owner).filter(|one| one.verb == Verb::Release);
        releases.all(|one| one.answer == Answer::Refused)
    };
    facts.requests(&run.marker).iter().any(|one| {
        one.is_attempt()
            && one.is_exclusive
            && one.answer == Answer::Unknown
            && one.began >= run.ended
            && is_never_undone(one.owner.unwrap())
    })
}

fn repeat(facts: &Facts<'_>, verdict: &mut Verdict, run: &WorkRun, earlier: &[WorkRun]) {
    let Some(success) = earlier.iter().rfind(|one| one.is_same_work(run) && one.succeeded) else {
        return;
    };
    let first = &facts.history.holds[success.hold];
    let second = &facts.history.holds[run.hold];
    let process = success.process;
    let keys = Keys::of(&first.key);
    let granted = facts
        .requests_of(second.owner)
        .filter(|one| one.is_grant())
        .map(|one| one.began)
        .min()
        .unwrap_or(run.began);
    let is_unrecorded = recorded_at(facts, success).is_none_or(|at| at >= granted);
    // The lock must be kept for as long as recording is retried.
    let release = facts.requests_of(first.owner).find(|one| {
        one.verb == Verb::Release && one.answer == Answer::Yes && one.began <= run.began
    });
    let released = release.map_or(Time::MAX, |release| release.began);
    let has_tried = released >= success.ended + at_least(60 * SECOND) || first.loss.is_some();
    let period = success.ended.saturating_sub(first.ttls[0])..=run.began.min(released);
    let has_cause = facts.is_disturbed(process, keys, &period)
        || facts.is_crowded(process, &period)
        || facts.is_slow_for_recipes(process)
        || facts.conflicts(process, keys, &period) > 0;
    let call = &facts.history.calls[success.call];
    let has_shut_down = call.kind == CallKind::Serve
        && released
            >= call
                .shutdown
                .map_or(*call.period().end(), |(at, _)| at)
                .saturating_add(at_least(5 * SECOND));
    let text = format!(
        "starts {:?} {}, which p{process} finished at {:.3?}",
        run.recipe, run.item, success.ended
    );
    verdict
        .charge(Rule::Once, run.began, run.process, text)
        .unless(
            Excuse::DataLoss,
            facts.lost_data(&(facts.asked(first).min(facts.asked(second))..=run.began)),
        )
        .unless(Excuse::Unrecorded, is_unrecorded && has_cause && has_tried)
        .unless(Excuse::Shutdown, is_unrecorded && has_cause && !has_tried && has_shut_down);
}

fn is_job(run: &WorkRun) -> bool {
    !matches!(run.recipe, Recipe::Once | Recipe::Request)
}

fn spacing(facts: &Facts<'_>, verdict: &mut Verdict, run: &WorkRun, earlier: &[WorkRun]) {
    let key = |run: &WorkRun| &facts.history.holds[run.hold].key;
    let Some(last) = earlier.iter().rfind(|one| is_job(run) && key(one) == key(run)) else {
        return;
    };
    // The replica that brings a served job up to date in the end has no `at_least`.
    let is_settling = matches!(run.recipe, Recipe::Serve { .. }) && run.takes.is_zero();
    if run.began >= last.began + at_least(ms(facts.setup.job.at_least)) || is_settling {
        return;
    }
    let process = last.process;
    let pause = format!("{}/pause", key(run));
    let grants =
        facts.requests(&pause).iter().filter(|one| one.process == process && one.is_grant());
    let grant = grants.take_while(|one| one.ended <= last.began).last();
    let since = grant.map_or(last.began, |grant| grant.began);
    let requests = facts
        .requests(&pause)
        .iter()
        .filter(|one| Some(one.owner) == grant.map(|grant| grant.owner));
    // The marker can be lost like any lock, until it is released or left with its final TTL.
    let mut renewals = requests.clone().filter(|one| one.verb == Verb::Renew);
    // It is not left while an unanswered renewal could still restore the short TTL.
    let may_be_shortened =
        renewals.clone().any(|one| one.answer == Answer::Unknown && one.ttl == ms(facts.setup.ttl));
    let is_renewed = renewals.next_back().filter(|_| !may_be_shortened).is_some_and(|one| {
        one.answer == Answer::Yes
            && one.ttl != ms(facts.setup.ttl)
            && one.began + one.ttl > run.began
    });
    let is_released = requests.clone().any(|one| {
        one.verb == Verb::Release
            && one.answer == Answer::Yes
            && one.began <= last.ended + SECOND / 10
    });
    let has_lapsed =
        grant.is_some() && !(is_released && facts.history.holds[last.hold].loss.is_none());
    let period = since..=run.began;
    let is_struck = facts.is_disturbed(process, Keys::of(&pause), &period)
        || facts.is_crowded(process, &period)
        || facts.is_slow_for_recipes(process)
        || facts.conflicts(process, Keys::of(&pause), &period) > 0;
    let was_paused = facts.was_paused(process, &period);
    verdict
        .charge(
            Rule::Spacing,
            run.began,
            run.process,
            format!("starts {} too soon after {:.3?}", key(run), last.began),
        )
        .unless(Excuse::DataLoss, facts.lost_data(&period))
        .unless(Excuse::Outage, has_lapsed && is_struck && (!is_renewed || was_paused));
}

/// Checks that a run is stopped at `at_most`, and otherwise only for a reason.
fn duration(facts: &Facts<'_>, verdict: &mut Verdict, run: &WorkRun) {
    let took = run.ended - run.began;
    let period = run.began..=run.ended;
    let limit = facts.setup.job.at_most.map(ms).filter(|_| is_job(run));
    if limit.is_some_and(|limit| took > at_most(limit)) {
        verdict
            .charge(Rule::Stopped, run.ended, run.process, format!("runs for {took:.3?}"))
            .unless(Excuse::Paused, facts.was_paused(run.process, &period));
    }
    let call = &facts.history.calls[run.call];
    let hold = &facts.history.holds[run.hold];
    let is_near_its_end = hold
        .samples
        .last()
        .is_none_or(|last| last.trusted_until <= run.ended + at_most(hold.ttls[0] / 10));
    let has_reason = run.succeeded
        || run.has_failed
        || hold.loss.is_some()
        || is_near_its_end
        || limit.is_some_and(|limit| took >= at_least(limit))
        || call.shutdown.is_some_and(|(at, grace)| run.ended >= at + at_least(grace))
        || call.result.is_none() && call.ended == Some(run.ended) && run.recipe != Recipe::Request
        || facts.has_crashed(run.process, &period);
    if !has_reason {
        verdict.charge(
            Rule::Stopped,
            run.ended,
            run.process,
            format!("drops the work of {:?}", run.recipe),
        );
    }
}

/// Whether the call with this index competed with another call of its client, and one of them was
/// granted the key. The other then knows that the key is held, without asking the store.
fn had_a_local_rival(facts: &Facts<'_>, index: usize) -> bool {
    let calls = &facts.history.calls;
    let call = &calls[index];
    let mut rivals = calls.iter().enumerate().filter(|(other_index, other)| {
        *other_index != index
            && (other.process, &other.keys) == (call.process, &call.keys)
            && meet(&other.period(), &call.period())
    });
    rivals.any(|(_, rival)| {
        let period = rival.began..=*rival.period().end().min(call.period().end());
        let mut grants = facts.requests(&call.keys[0]).iter().filter(|one| one.is_grant());
        grants.any(|one| one.process == call.process && period.contains(&one.ended))
    })
}

/// Checks the result of a call that runs its work at most once.
fn reported(facts: &Facts<'_>, verdict: &mut Verdict, index: usize, call: &Call) {
    let (CallKind::Work { recipe, item, payload }, Some(result), Some(ended)) =
        (call.kind, &call.result, call.ended)
    else {
        return;
    };
    let history = facts.history;
    let process = call.process;
    let period = call.period();
    let own: Vec<_> = history.runs.iter().filter(|run| run.call == index).collect();
    let same = || {
        history
            .runs
            .iter()
            .filter(|run| (run.recipe, run.item) == (recipe, item) && run.began <= ended)
    };
    let is_done = same().any(|run| run.succeeded && run.ended <= ended);
    let was_rejected = |key: &str| {
        facts.requests(key).iter().any(|one| {
            one.process == process
                && one.is_attempt()
                && one.answer != Answer::Yes
                && meet(&one.period(), &period)
        })
    };
    let has_waited = |time| ended >= call.began + at_least(time);
    let was_busy = was_rejected(&call.keys[0]) || had_a_local_rival(facts, index);
    let is_true = match (result, &own[..]) {
        (Ok(Returned::Done { is_recorded }), [run]) => {
            // Another run's marker counts too.
            let has_other = same().filter(|one| one.succeeded).count() > 1;
            let is_marked = same()
                .any(|one| one.succeeded && recorded_at(facts, one).is_some_and(|at| at <= ended))
                || was_rejected(&run.marker) && (has_other || may_be_left(facts, run));
            run.succeeded
                && (recipe == Recipe::RunNow
                    || if *is_recorded { is_marked } else { call.shutdown.is_some() })
        }
        (Ok(Returned::Skipped(Skipped::DoneAlready) | Returned::Replayed), []) => {
            is_done && recipe != Recipe::RunNow
        }
        (Ok(Returned::Skipped(Skipped::RunningElsewhere)), []) => {
            was_busy && (recipe != Recipe::RunJob || has_waited(60 * SECOND))
        }
        (Ok(Returned::Skipped(Skipped::TooSoon)), []) => {
            was_rejected("job/pause") && (recipe == Recipe::RunNow || has_waited(60 * SECOND))
        }
        (Ok(Returned::Rejected(Rejection::InProgress)), []) => was_busy && has_waited(3 * SECOND),
        (Ok(Returned::Rejected(Rejection::Mismatch)), []) => history.calls.iter().any(|other| {
            other.began <= ended
                && matches!(other.kind, CallKind::Work { payload: theirs, .. } if theirs != payload)
                && other.keys == call.keys
        }),
        (Err(error), [run]) if error.kind() == ErrorKind::Foreign => run.has_failed,
        (Err(error), _) if error.is_cancelled() => {
            call.shutdown.is_some()
                && own.iter().all(|run| !run.succeeded || recipe == Recipe::RunNow)
        }
        // `Stopped` and `Kept` judge whether the work had to be dropped.
        (Err(error), [run]) if error.is_lost() => {
            !run.succeeded || history.holds[run.hold].loss.is_some() && recipe == Recipe::RunNow
        }
        _ => false,
    };
    if is_true {
        return;
    }
    let mut charge = verdict.charge(
        Rule::Reported,
        ended,
        process,
        format!("gets {result:?} from {recipe:?} {item}"),
    );
    // These results admit that something went wrong.
    let is_failure = match (result, &own[..]) {
        (Ok(Returned::Done { is_recorded: false }), [run]) => run.succeeded,
        (Ok(Returned::Rejected(Rejection::ResponseUnavailable)), []) => is_done,
        (Err(error), []) => {
            !error.is_held_by_another()
                && (recipe != Recipe::RunJob || error.is_denied() || has_waited(60 * SECOND))
        }
        (Err(error), [run]) => error.is_lost() && (recipe == Recipe::RunNow || !run.succeeded),
        _ => false,
    };
    // A response is missing because of what happened to the request that ran the work.
    let author =
        same().find(|run| run.succeeded).filter(|_| matches!(result, Ok(Returned::Rejected(_))));
    let (culprit, period) =
        author.map_or((process, period.clone()), |run| (run.process, run.began..=ended));
    // An attempt on a quorum repeats a split vote, and each time also has to roll it back.
    let rounds = facts.setup.operation(process) * 8;
    let limit = ms(facts.setup.ttl).min(facts.setup.timeout(process));
    // A marker that one node lacks splits the vote too.
    let mut keys = history.requests.keys().filter(|key| Keys::of(key).meets(call.key_set()));
    let has_raced = facts.setup.nodes() > 1 && rounds > limit && keys.any(|key| was_rejected(key))
        || facts.conflicts(process, call.key_set(), &period) > 0;
    charge
        .unless(Excuse::Fault, is_failure && facts.is_disturbed(culprit, call.key_set(), &period))
        .unless(Excuse::Crowded, is_failure && facts.is_crowded(culprit, &period))
        .unless(Excuse::SlowLink, is_failure && facts.is_slow_for_recipes(culprit))
        .unless(Excuse::Races, is_failure && has_raced);
}

fn replays(facts: &Facts<'_>, verdict: &mut Verdict) {
    let replays = &facts.history.replays;
    for (index, replay) in replays.iter().enumerate() {
        let previous = replays[..index].iter().rfind(|one| one.key == replay.key);
        let other = previous.filter(|previous| previous.run != replay.run);
        let is_own = replay.payloads[0] == replay.payloads[1];
        if other.is_some() || !is_own {
            let began = other.map(|other| facts.history.runs[other.run.min(replay.run)].began);
            verdict
                .charge(
                    Rule::Replay,
                    replay.at,
                    replay.process,
                    format!("gets the response to another request with key {}", replay.key),
                )
                .unless(
                    Excuse::DataLoss,
                    is_own && began.is_some_and(|began| facts.lost_data(&(began..=replay.at))),
                );
        }
    }
}
