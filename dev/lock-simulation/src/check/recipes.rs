//! The rules that jobs and idempotency keys have in common, and the one for stored responses.

use super::progress::is_overloaded;
use super::{Facts, Rule, Violation};
use crate::history::{Time, WorkRun};
use crate::scenario::ms;

pub(super) fn check(facts: Facts<'_>, found: &mut Vec<Violation>) {
    let runs = &facts.history.runs;
    for (index, run) in runs.iter().enumerate() {
        found.extend(repeat(facts, run, &runs[..index]));
    }
    replays(facts, found);
}

fn repeat(facts: Facts<'_>, run: &WorkRun, earlier: &[WorkRun]) -> Option<Violation> {
    let success = earlier.iter().rfind(|one| one.is_same_work(run) && one.succeeded)?;
    if facts.lost_data(&(Time::ZERO..=run.began)) {
        return None;
    }
    // The replica may have crashed or been cut off between finishing the work and recording it.
    let since = success.ended.saturating_sub(ms(facts.setup.ttl));
    let is_admitted = facts.is_disturbed(success.process, since..=run.began)
        || is_overloaded(facts, success.process, &(since..=run.began))
        || facts.setup.operation(success.process) * 3 > ms(facts.setup.ttl);
    let WorkRun { recipe, item, .. } = run;
    let text = format!(
        "starts {recipe:?} {item}, which p{} finished at {:.3?}",
        success.process, success.ended
    );
    (!is_admitted).then(|| Violation::new(Rule::Once, run.began, run.process, text))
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
