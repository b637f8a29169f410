//! The rules for a served job.

use super::progress::is_overloaded;
use super::{Facts, Rule, Violation};
use crate::history::{Recipe, Time, WorkRun};
use crate::scenario::{Times, ms};

/// How far a clock that shows whole seconds can be behind.
const SECOND: Time = ms(1_000);

/// A run of the served job's work.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    run: &'a WorkRun,
    replica: usize,
    is_scheduled: bool,
    is_requested: bool,
}

type Broken = Option<(Rule, String)>;

pub(super) fn check(facts: Facts<'_>, found: &mut Vec<Violation>) {
    let attempts = facts.history.runs.iter().filter_map(|run| match run.recipe {
        Recipe::Serve { replica, is_scheduled, is_requested } => {
            Some(Attempt { run, replica, is_scheduled, is_requested })
        }
        _ => None,
    });
    let attempts: Vec<_> = attempts.collect();
    for (index, one) in attempts.iter().copied().enumerate() {
        let (run, all) = (one.run, &attempts[..index]);
        let earlier: Vec<_> =
            all.iter().copied().filter(|other| other.run.is_same_work(run)).collect();
        let broken = remembered(one, &earlier).or_else(|| {
            // What follows depends on the record, which other replicas cannot always restore.
            if facts.lost_data(&(Time::ZERO..=run.began)) {
                return None;
            } else if one.is_requested {
                return requested(facts, one, all);
            }
            limited(facts, one, &earlier)
                .or_else(|| paused(facts, one))
                .or_else(|| turns(facts, one, &earlier))
        });
        let is_early = one.is_scheduled && run.began < ms(run.item);
        let broken = broken.or_else(|| is_early.then(|| (Rule::Attempts, "too early".into())));
        found.extend(broken.map(|(rule, why)| {
            Violation::new(
                rule,
                run.began,
                run.process,
                format!("starts occurrence {}, {why}", run.item),
            )
        }));
    }
    found.extend(accounted(facts));
}

fn remembered(one: Attempt<'_>, earlier: &[Attempt<'_>]) -> Broken {
    let success =
        earlier.iter().find(|other| other.replica == one.replica && other.run.succeeded)?;
    Some((Rule::Remembered, format!("which it finished itself at {:.3?}", success.run.ended)))
}

fn limited(facts: Facts<'_>, one: Attempt<'_>, earlier: &[Attempt<'_>]) -> Broken {
    let limit = if one.is_scheduled { facts.setup.job.attempts } else { 0 };
    let counts =
        |other: &&Attempt<'_>| !other.is_requested && (!other.run.was_shut_down || limit == 1);
    let before = earlier.iter().filter(counts).count();
    (before >= limit as usize).then(|| (Rule::Attempts, format!("after {before} attempts")))
}

fn requested(facts: Facts<'_>, one: Attempt<'_>, all: &[Attempt<'_>]) -> Broken {
    let asked = facts.history.requests.iter().filter(|(at, _)| *at <= one.run.began).count();
    let made = all.iter().filter(|other| other.is_requested).count();
    (made >= asked)
        .then(|| (Rule::Attempts, format!("although all {asked} requests have had their attempt")))
}

fn paused(facts: Facts<'_>, one: Attempt<'_>) -> Broken {
    let (pause, run) = (facts.history.pause.as_ref()?, one.run);
    let pause = *pause.start() + SECOND..=pause.end().saturating_sub(SECOND);
    // The replica may have looked just before the pause.
    let starting = *pause.start() - SECOND..=run.began;
    let was_starting = run.began < *pause.start() + facts.setup.operation(run.process) * 12
        || facts.is_disturbed(run.process, starting.clone())
        || is_overloaded(facts, run.process, &starting);
    let is_broken = pause.contains(&ms(run.item)) || pause.contains(&run.began) && !was_starting;
    is_broken.then(|| (Rule::Paused, format!("although the job was paused during {pause:.3?}")))
}

fn turns(facts: Facts<'_>, one: Attempt<'_>, earlier: &[Attempt<'_>]) -> Broken {
    let (history, run) = (facts.history, one.run);
    let failure =
        earlier.last().filter(|last| last.replica == one.replica && !last.is_requested)?.run;
    // With `Latest`, the next occurrence can cut the head start short. So can a pause or a request.
    if !facts.setup.job.catches_up_all || history.pause.is_some() || !history.requests.is_empty() {
        return None;
    }
    let period = failure.began.saturating_sub(ms(35_000))..=run.began;
    let is_ready = |process| {
        facts.setup.operation(process) * 10 < ms(500)
            && !facts.is_disturbed(process, Time::ZERO..=run.began)
            && !is_overloaded(facts, process, &period)
    };
    let (other, _) = history.replicas.iter().enumerate().find(|(index, other)| {
        other.times == Times::Usual
            && *other.serves.start() + SECOND < failure.began
            && run.began + SECOND < *other.serves.end()
            && earlier.iter().all(|attempt| attempt.replica != *index)
            && is_ready(other.process)
            && is_ready(run.process)
    })?;
    Some((Rule::Turns, format!("again before replica {other} has tried")))
}

fn accounted(facts: Facts<'_>) -> Option<Violation> {
    let (due, counted) = facts.history.occurrences?;
    // While only the halved schedule is served, every second time is no occurrence.
    let has_halved = facts.history.replicas.iter().any(|one| one.times == Times::Halved);
    let least = if has_halved { due / 2 } else { due };
    let text = format!("finds {counted} occurrences in the job's status, of {due} that were due");
    (!(least..=due).contains(&counted) && !facts.lost_data(&(Time::ZERO..=Time::MAX)))
        .then(|| Violation::new(Rule::Accounted, facts.history.end, 0, text))
}
