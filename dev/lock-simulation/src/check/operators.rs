//! The rules for what the operators of a served job ask for, and what they are told.

use std::collections::BTreeSet;

use lock_core::observe::RunOutcome;

use super::facts::SECOND;
use super::{Excuse, Facts, Rule, Scope, Verdict};
use crate::history::{Asked, Period, Recipe, Replica, Status, Time, WorkRun, meet};
use crate::keys::Keys;
use crate::scenario::ms;

/// How long a replica may go without looking at the pause.
const GAUGE_AGE: Time = ms(125_000);

/// The same for one that listens for requests, while it makes no attempt.
const LISTENING: Time = ms(6_000);

/// How far a recorded time can be off, because its replica extrapolates the store's time on its own
/// clock.
const DRIFT: Time = SECOND;

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    requested(facts, verdict);
    for asked in &facts.history.asked {
        pending(facts, verdict, asked);
    }
    for status in &facts.history.statuses {
        consistent(facts, verdict, status);
        stays_paused(facts, verdict, status);
        stays_resumed(facts, verdict, status);
    }
    for (index, replica) in facts.history.replicas.iter().enumerate() {
        gauge(facts, verdict, index, replica);
    }
}

fn keys() -> Keys {
    Keys::of_all(&["served".to_owned(), "served/control".to_owned()])
}

fn occurrence(run: &WorkRun) -> &str {
    run.marker.trim_start_matches("served/done/")
}

/// Returns the served job's attempts, each with its replica and whether it was requested.
fn attempts<'a>(facts: &Facts<'a>) -> impl Iterator<Item = (&'a WorkRun, usize, bool)> + Clone {
    facts.history.runs.iter().filter_map(|run| match run.recipe {
        Recipe::Serve { replica, is_requested, .. } => Some((run, replica, is_requested)),
        _ => None,
    })
}

/// Checks that no occurrence has more requested attempts than requests that were not withdrawn.
fn requested(facts: &Facts<'_>, verdict: &mut Verdict) {
    let runs = attempts(facts).filter_map(|(run, _, is_requested)| is_requested.then_some(run));
    for (index, run) in runs.clone().enumerate() {
        let name = occurrence(run);
        let made = runs.clone().take(index).filter(|other| occurrence(other) == name).count();
        let asked = facts.history.asked.iter().filter(|asked| {
            asked.at <= run.began && asked.occurrence.as_deref().is_none_or(|one| one == name)
        });
        if asked.clone().filter(|asked| asked.withdrawn.is_none()).count() <= made {
            let since = asked.clone().map(|asked| asked.at).min().unwrap_or(run.began);
            // The store may also forget the attempt before the request is withdrawn.
            let until = asked.filter_map(|asked| asked.withdrawn).fold(run.began, Time::max);
            let text = format!("attempts {name}, for which no request is left");
            verdict
                .charge(Rule::Requested, run.began, run.process, text)
                .unless(Excuse::DataLoss, facts.lost_data(&(since..=until)));
        }
    }
}

/// Checks that a pending request for a run is shown, and comes before the schedule.
fn pending(facts: &Facts<'_>, verdict: &mut Verdict, asked: &Asked) {
    let history = facts.history;
    let (Some(accepted), Some(name)) = (asked.accepted, asked.occurrence.as_deref()) else {
        return;
    };
    // A retry is not attempted if the occurrence has succeeded, and `at_least` can decline a run.
    let spacing = facts.setup.job.at_least + if facts.has_whole_seconds() { 2_000 } else { 0 };
    if !name.starts_with("run-") || spacing > 5_000 {
        return;
    }
    let own = attempts(facts).find(|(run, ..)| occurrence(run) == name);
    let taken = own.map(|(run, ..)| facts.asked(&history.holds[run.hold]));
    let withdrawing = asked.withdrawing.filter(|_| own.is_none() || asked.withdrawn.is_some());
    let end = taken.into_iter().chain(withdrawing).min().unwrap_or(Time::MAX);
    // Without a replica that listens, the request expires after ten minutes.
    let is_kept = |time: Time| {
        time < accepted + 9 * 60 * SECOND
            || history.replicas.iter().any(|one| one.listens && serves(facts, one, accepted..=time))
    };
    let overtaking = attempts(facts).filter_map(|(run, replica, is_requested)| {
        let began = facts.asked(&history.holds[run.hold]);
        let overtakes = !is_requested && history.replicas[replica].listens && accepted < began;
        overtakes.then(|| (run.began, run.process, format!("starts {} first", run.item)))
    });
    let hiding = history.statuses.iter().filter_map(|Status { process, period, status }| {
        let is_shown = status.request.as_ref().is_some_and(|one| one.occurrence == name)
            || status
                .running
                .iter()
                .chain(&status.history)
                .any(|run| run.occurrence.as_deref() == Some(name));
        let hides = !is_shown && accepted < *period.start();
        hides.then(|| (*period.end(), *process, "is not shown the request".to_owned()))
    });
    let ignoring =
        ignored_until(facts, accepted).map(|(at, process)| (at, process, "stays idle".to_owned()));
    let first =
        overtaking.chain(hiding).chain(ignoring).filter(|(at, ..)| *at < end && is_kept(*at)).min();
    if let Some((at, process, text)) = first {
        // A replica may have counted the attempt, and then failed to start it.
        let period = asked.at..=at;
        verdict
            .charge(Rule::Pending, at, process, format!("{text}, although {name} is pending"))
            .within_envelope(facts, &Scope::of_recipe(facts, keys(), period.clone()))
            .unless(Excuse::DataLoss, facts.lost_data(&period))
            .unless(Excuse::Shutdown, own.is_none() && has_shutdown(facts, &period));
    }
}

/// Returns when a request should have been taken up, and by which process, if the job was idle from
/// the time that it was `accepted` until then.
fn ignored_until(facts: &Facts<'_>, accepted: Time) -> Option<(Time, usize)> {
    // A replica whose last attempt has failed waits for one more interval.
    let limit = accepted + 2 * LISTENING + ms(facts.setup.job.at_least) + 40 * facts.slowest();
    let period = accepted..=limit;
    let mut runs = attempts(facts).map(|(run, ..)| run.began..=facts.left_at(run));
    let is_idle = !runs.any(|run| meet(&run, &period));

    let mut replicas = facts.history.replicas.iter();
    let listener = replicas.find(|one| one.listens && serves(facts, one, period.clone()))?;
    is_idle.then_some((limit, listener.process))
}

/// Whether a replica was serving throughout a period.
fn serves(facts: &Facts<'_>, replica: &Replica, period: Period) -> bool {
    let call = facts.history.calls[replica.call].period();
    replica.serves.start() <= period.start() && period.end() < replica.serves.end().min(call.end())
}

/// Whether a replica was told to shut down while it was asking for the job's lock or holding it.
fn has_shutdown(facts: &Facts<'_>, period: &Period) -> bool {
    facts.history.replicas.iter().filter(|one| one.listens).any(|replica| {
        let Some((at, _)) = facts.history.calls[replica.call].shutdown else { return false };
        let turn = at.saturating_sub(20 * facts.slowest())..=at;
        let mut grants = facts.requests("served").iter().filter(|one| one.is_grant());
        period.contains(&at)
            && grants.any(|one| one.process == replica.process && turn.contains(&one.ended))
    })
}

fn consistent(
    facts: &Facts<'_>,
    verdict: &mut Verdict,
    Status { process, period, status }: &Status,
) {
    let successes = status.history.iter().filter(|run| run.outcome == Some(RunOutcome::Succeeded));
    let mut names: BTreeSet<_> =
        successes.clone().filter_map(|run| run.occurrence.as_deref()).collect();
    // An occurrence is counted when the attempt that is running, or has just crashed, is over.
    let open = status.running.as_ref().or(status.retry_at.and(status.last.as_ref()));
    let open = open.and_then(|run| run.occurrence.as_deref());
    names.retain(|name| !name.starts_with("run-") && Some(*name) != open);
    let latest = successes.filter_map(|run| run.started).max();
    let last_success = status.last_success.as_ref().and_then(|run| run.ended);
    let is_later = latest > last_success.map(|ended| ended + DRIFT);
    if names.len() as u64 > status.succeeded || is_later {
        let text = format!("finds more successes in the history than in the rest of {status:?}");
        // A request can outlive the record of the failure that it retries, and with it the count.
        let has_lost_failure = facts.history.asked.iter().any(|asked| {
            asked.occurrence.as_deref().is_some_and(|name| names.contains(name))
                && facts.lost_data(&(asked.at..=*period.end()))
        });
        verdict
            .charge(Rule::Consistent, *period.end(), *process, text)
            .unless(Excuse::DataLoss, !is_later && has_lost_failure);
    }
}

/// Returns how long the replica with this index needs at most to notice a change of the pause, if
/// it listens throughout a period, and no fault but a loss of data disturbs it.
fn time_to_notice(facts: &Facts<'_>, index: usize, period: &Period) -> Option<Time> {
    let replica = &facts.history.replicas[index];
    let mut hits = facts.hits(replica.process, keys(), period.clone());
    let is_attentive = replica.listens
        && serves(facts, replica, period.clone())
        && hits.all(|hit| hit.kind.loses_data())
        && !facts.is_crowded(replica.process, period)
        && !facts.is_slow_for_recipes(replica.process);

    let own = attempts(facts).filter(|(_, one, _)| *one == index);
    let longest = own.map(|(run, ..)| run.takes).max().unwrap_or_default();
    let spacing = ms(facts.setup.job.at_least);
    is_attentive.then(|| LISTENING + longest + spacing + 40 * facts.slowest())
}

/// Checks that a pause is shown, even after a loss of data if a replica had seen it.
fn stays_paused(facts: &Facts<'_>, verdict: &mut Verdict, seen: &Status) {
    let Some(pause) = &facts.history.pause else { return };
    let Some(widest) = &facts.history.widest_pause else { return };
    let at = *seen.period.start();
    let is_during = *pause.start() + DRIFT < at && *seen.period.end() + DRIFT < *pause.end();
    if seen.status.pause.is_some() || !is_during {
        return;
    }

    let period = *widest.start()..=*seen.period.end();
    let losses = facts.losses(period.clone());
    let is_remembered = (0..facts.history.replicas.len()).any(|replica| {
        time_to_notice(facts, replica, &period).is_some_and(|notices| {
            losses
                .clone()
                .all(|loss| facts.has_seen_pause(replica, loss) && loss + 2 * notices < at)
        })
    });
    verdict
        .charge(Rule::Paused, at, seen.process, "is not shown the pause".into())
        .unless(Excuse::DataLoss, losses.clone().next().is_some() && !is_remembered);
}

/// Checks that a pause stays ended, as long as one replica was there to see that.
fn stays_resumed(facts: &Facts<'_>, verdict: &mut Verdict, seen: &Status) {
    let history = facts.history;
    let Some(resumed) = &history.resumed else { return };
    let at = *seen.period.start();
    if seen.status.pause.is_none() || at < *resumed.end() + SECOND {
        return;
    }
    let period = *resumed.start()..=*seen.period.end();
    let losses = facts.losses(period.clone());
    let is_remembered = (0..history.replicas.len()).any(|replica| {
        time_to_notice(facts, replica, &period).is_some_and(|notices| {
            losses.clone().all(|loss| *resumed.end() + notices < loss && loss + notices < at)
        })
    });
    verdict
        .charge(Rule::Resumed, at, seen.process, "finds the job paused again".into())
        .unless(Excuse::DataLoss, losses.clone().next().is_some() && !is_remembered);
}

/// Checks that a replica stops reporting a pause when that has ended, or when it stops serving.
fn gauge(facts: &Facts<'_>, verdict: &mut Verdict, index: usize, replica: &Replica) {
    let history = facts.history;
    let call = &history.calls[replica.call];
    let Some(pause) = &history.widest_pause else { return };
    let limit = *pause.end() + GAUGE_AGE;
    let has_returned = call.result.is_some();
    let at = if has_returned { *call.period().end() } else { Time::MAX }.min(limit);
    let last = history.gauges.iter().rfind(|one| one.replica == index && one.at <= at);
    if let Some(last) = last.filter(|last| last.is_paused && call.period().contains(&at)) {
        let text = format!("still reports the pause, as it did at {:.3?}", last.at);
        verdict.charge(Rule::Resumed, at, replica.process, text).unless(
            Excuse::Paused,
            at == limit && facts.was_paused(replica.process, &(last.at..=at)),
        );
    }
}
