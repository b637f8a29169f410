//! The rules for jobs and idempotency keys.

use super::progress::is_overloaded;
use super::{Facts, Rule, Violation};
use crate::history::{Recipe, Time, WorkRun};
use crate::scenario::ms;

pub(super) fn check(facts: Facts<'_>, found: &mut Vec<Violation>) {
    let runs = &facts.history.runs;
    for (index, run) in runs.iter().enumerate() {
        let earlier: Vec<_> = runs[..index].iter().filter(|one| one.recipe == run.recipe).collect();
        let broken = repeat(facts, run, &earlier).or_else(|| attempts(facts, run, &earlier));
        found.extend(broken.map(|(rule, why)| {
            let text = format!("starts {:?} {}, {why}", run.recipe, run.item);
            Violation::new(rule, run.began, run.process, text)
        }));
    }
    if let Some((due, counted)) = facts.history.occurrences
        && due != counted
        && !facts.lost_data(&(Time::ZERO..=Time::MAX))
    {
        let text =
            format!("finds {counted} occurrences in the job's status, of {due} that were due");
        found.push(Violation::new(Rule::Accounted, facts.history.end, 0, text));
    }
    replays(facts, found);
}

fn repeat(facts: Facts<'_>, run: &WorkRun, earlier: &[&WorkRun]) -> Option<(Rule, String)> {
    let success = earlier.iter().rfind(|one| one.item == run.item && one.succeeded)?;
    let why = format!("which p{} finished at {:.3?}", success.process, success.ended);
    if facts.lost_data(&(Time::ZERO..=run.began)) {
        // A running replica restores the record from memory, so only the latest may be repeated.
        let is_own = |one: &WorkRun| (one.process, one.life) == (run.process, run.life);
        let knows_better = earlier.iter().any(|one| is_own(one) && one.item > run.item);
        return (run.recipe == Recipe::Serve && knows_better).then_some((Rule::Remembered, why));
    }
    // The replica may have crashed or been cut off between finishing the work and recording it.
    let since = success.ended.saturating_sub(ms(facts.setup.ttl));
    let is_admitted = facts.is_disturbed(success.process, since..=run.began)
        || is_overloaded(facts, success.process, &(since..=run.began))
        || facts.setup.operation(success.process) * 3 > ms(facts.setup.ttl);
    (!is_admitted).then_some((Rule::Once, why))
}

fn attempts(facts: Facts<'_>, run: &WorkRun, earlier: &[&WorkRun]) -> Option<(Rule, String)> {
    let limit = facts.setup.job.attempts;
    let counts = |one: &&&WorkRun| one.item == run.item && (!one.was_shut_down || limit == 1);
    let before = earlier.iter().filter(counts).count();
    match run.recipe {
        Recipe::Serve if run.began < ms(run.item) => Some((Rule::Attempts, "too early".into())),
        Recipe::Serve
            if before >= limit as usize && !facts.lost_data(&(Time::ZERO..=run.began)) =>
        {
            Some((Rule::Attempts, format!("after {before} attempts")))
        }
        _ => None,
    }
}

fn replays(facts: Facts<'_>, found: &mut Vec<Violation>) {
    for replay in &facts.history.replays {
        let first = facts.history.replays.iter().find(|one| one.key == replay.key).unwrap();
        let has_changed =
            first.response != replay.response && !facts.lost_data(&(Time::ZERO..=replay.at));
        if has_changed || replay.response[0] != replay.payload {
            let text = format!("gets the response to another request with key {}", replay.key);
            found.push(Violation::new(Rule::Replay, replay.at, replay.process, text));
        }
    }
}
