//! The rules for a served job.

use std::collections::BTreeSet;
use std::time::Duration;

use super::facts::{SECOND, at_least, at_most};
use super::{Excuse, Facts, Rule, Scope, Verdict};
use crate::history::{Period, Recipe, Time, WorkRun, meet};
use crate::keys::Keys;
use crate::scenario::{Times, ms};

/// The first delay before a retry, which doubles with each attempt.
const BACKOFF: Time = ms(500);

/// A run of the served job's work.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    run: &'a WorkRun,
    replica: usize,
    is_scheduled: bool,
    is_requested: bool,
}

impl Attempt<'_> {
    fn charge<'a>(self, verdict: &'a mut Verdict, rule: Rule, why: &str) -> super::Charge<'a> {
        let run = self.run;
        verdict.charge(
            rule,
            run.began,
            run.process,
            format!("starts occurrence {}, {why}", run.item),
        )
    }

    /// Whether it counts towards the limit.
    fn counts(self, facts: &Facts<'_>) -> bool {
        !self.is_requested && (!self.run.was_shut_down || facts.setup.job.attempts == 1)
    }

    /// Returns the period from before its record was written until a time.
    fn until(self, facts: &Facts<'_>, end: Time) -> Period {
        facts.asked(&facts.history.holds[self.run.hold])..=end
    }
}

fn keys() -> Keys {
    Keys::of("served")
}

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    let attempts = facts.history.runs.iter().filter_map(|run| match run.recipe {
        Recipe::Serve { replica, is_scheduled, is_requested } => {
            Some(Attempt { run, replica, is_scheduled, is_requested })
        }
        _ => None,
    });
    let attempts: Vec<_> = attempts.collect();
    for (index, one) in attempts.iter().copied().enumerate() {
        let all = &attempts[..index];
        let earlier: Vec<_> =
            all.iter().copied().filter(|other| other.run.is_same_work(one.run)).collect();
        if let Some(success) =
            earlier.iter().find(|other| other.replica == one.replica && other.run.succeeded)
        {
            one.charge(
                verdict,
                Rule::Remembered,
                &format!("which it finished itself at {:.3?}", success.run.ended),
            );
        }
        let is_later = |other: &&Attempt<'_>| {
            other.replica == one.replica && !other.is_requested && other.run.item > one.run.item
        };
        if let Some(later) = all.iter().find(is_later).filter(|_| !one.is_requested) {
            let why = format!("although it has reached {} itself", later.run.item);
            one.charge(verdict, Rule::Remembered, &why);
        }
        if one.is_scheduled && one.run.began < ms(one.run.item) {
            one.charge(verdict, Rule::Attempts, "too early");
        }
        if one.is_requested {
            requested(facts, verdict, one, all);
        } else {
            limited(facts, verdict, one, &earlier);
            paused(facts, verdict, one);
            turns(facts, verdict, one, &earlier);
        }
    }
    for index in 0..=attempts.len() {
        owed(facts, verdict, &attempts[..index], attempts.get(index).copied());
    }
    accounted(facts, verdict, &attempts);
}

fn limited(facts: &Facts<'_>, verdict: &mut Verdict, one: Attempt<'_>, earlier: &[Attempt<'_>]) {
    let limit = if one.is_scheduled { facts.setup.job.attempts as usize } else { 0 };
    // A replica restores its own attempts, unless another has continued from what the store kept.
    let is_lost = |other: &Attempt<'_>| {
        let period = other.until(facts, one.run.began);
        let mut grants = facts.requests("served").iter().filter(|request| request.is_grant());
        // A grant does not show which of a process's replicas got it, but an attempt does.
        let mut others = earlier.iter().filter(|attempt| attempt.replica != one.replica);
        let has_changed_hands = others.any(|attempt| period.contains(&attempt.run.began))
            || grants
                .any(|grant| grant.process != one.run.process && period.contains(&grant.ended));
        facts.lost_data(&period) && has_changed_hands
    };
    let counted = earlier.iter().filter(|other| other.counts(facts));
    if counted.clone().count() >= limit {
        let kept = counted.filter(|other| !is_lost(other)).count();
        one.charge(verdict, Rule::Attempts, "once too often")
            .unless(Excuse::DataLoss, kept < limit);
    }
    let failure = earlier
        .last()
        .filter(|last| last.run.has_failed && last.counts(facts) && !last.run.was_shut_down);
    // The store's clock may show only whole seconds.
    let failure = failure.filter(|_| !facts.has_whole_seconds());
    // The replica's own clock has measured the time since the attempt began.
    let earliest = |last: &WorkRun| last.began + at_least(last.ended - last.began + BACKOFF);
    if let Some(failure) =
        failure.filter(|last| one.run.began + 2 * facts.slowest() < earliest(last.run))
    {
        one.charge(verdict, Rule::Attempts, "without a backoff")
            .unless(Excuse::DataLoss, is_lost(failure))
            .unless(
                Excuse::Fault,
                facts.is_any_disturbed(keys(), &failure.until(facts, one.run.began)),
            );
    }
}

fn requested(facts: &Facts<'_>, verdict: &mut Verdict, one: Attempt<'_>, all: &[Attempt<'_>]) {
    let asked = facts.history.asked.iter().filter(|asked| asked.at <= one.run.began).count();
    let made = all.iter().filter(|other| other.is_requested);
    if made.clone().count() >= asked {
        let kept =
            made.filter(|other| !facts.lost_data(&other.until(facts, one.run.began))).count();
        one.charge(verdict, Rule::Attempts, "although every request has had its attempt")
            .unless(Excuse::DataLoss, kept < asked);
    }
}

fn paused(facts: &Facts<'_>, verdict: &mut Verdict, one: Attempt<'_>) {
    let (Some(pause), Some(widest), run) =
        (&facts.history.pause, &facts.history.widest_pause, one.run)
    else {
        return;
    };
    let blur = if facts.has_whole_seconds() { SECOND } else { ms(20) } + facts.slowest();
    let inner = *pause.start() + blur..=pause.end().saturating_sub(blur);
    // The replica may have looked just before the pause, but only while it held the lock.
    let was_starting = *one.until(facts, run.began).start() <= *inner.start();
    if inner.contains(&ms(run.item)) || inner.contains(&run.began) && !was_starting {
        one.charge(
            verdict,
            Rule::Paused,
            &format!("although the job was paused during {inner:.3?}"),
        )
        .unless(Excuse::DataLoss, may_have_lost_pause(facts, *widest.start()..=run.began));
    }
}

/// Whether the store lost data in a period, and a replica that served afterwards had not seen the
/// pause by then.
fn may_have_lost_pause(facts: &Facts<'_>, period: Period) -> bool {
    let history = facts.history;
    facts.losses(period.clone()).any(|loss| {
        history.replicas.iter().enumerate().any(|(index, replica)| {
            let is_serving = meet(&history.calls[replica.call].period(), &(loss..=*period.end()));
            is_serving && !facts.has_seen_pause(index, loss)
        })
    })
}

fn turns(facts: &Facts<'_>, verdict: &mut Verdict, one: Attempt<'_>, earlier: &[Attempt<'_>]) {
    let history = facts.history;
    let run = one.run;
    let Some(failure) = earlier.last().filter(|last| !last.is_requested) else { return };
    // The replica may also be a new life of a process that has crashed in the work.
    let is_restarted = failure.run.process == run.process
        && facts.has_crashed(run.process, &(failure.run.began..=failure.run.ended))
        && !failure.run.was_shut_down;
    if failure.replica != one.replica && !is_restarted {
        return;
    }
    // With `Latest`, the next occurrence can cut the head start short. So can a pause or a request.
    if !facts.setup.job.catches_up_all
        || history.widest_pause.is_some()
        || !history.asked.is_empty()
    {
        return;
    }
    // The head start counts from the failure, so a task that keeps the lock can use it up.
    if facts.left_at(failure.run) > failure.run.ended + BACKOFF / 2 {
        return;
    }
    let period = failure.until(facts, run.began);
    let others = history.replicas.iter().enumerate().filter(|(index, other)| {
        other.times == Times::Usual
            && *other.serves.start() + SECOND < failure.run.began
            && run.began + SECOND
                < *other.serves.end().min(history.calls[other.call].period().end())
            && earlier.iter().all(|attempt| attempt.replica != *index)
    });
    let mut scope = Scope::of_recipe(facts, keys(), period);
    // Its crash is the failure in question, rather than a fault that may delay the others.
    scope.processes.retain(|&process| !is_restarted || process != run.process);
    // Only a replica that has not seen a success repeats it, and the others have no reason to try.
    let success = earlier.iter().find(|attempt| attempt.run.succeeded);
    let is_forgotten = success.is_some_and(|one| facts.lost_data(&one.until(facts, run.began)));
    for (index, other) in others {
        let both = [run.process, other.process];
        one.charge(verdict, Rule::Turns, &format!("again before replica {index} has tried"))
            .within_envelope(facts, &scope)
            .unless(
                Excuse::SlowLink,
                both.iter().any(|id| facts.setup.operation(*id) * 10 >= BACKOFF),
            )
            .unless(Excuse::DataLoss, is_forgotten);
    }
}

/// Checks that the attempt after these is the right one, and comes in time.
fn owed(
    facts: &Facts<'_>,
    verdict: &mut Verdict,
    earlier: &[Attempt<'_>],
    next: Option<Attempt<'_>>,
) {
    let history = facts.history;
    let job = facts.setup.job;
    let has_halved = history.replicas.iter().any(|one| one.times == Times::Halved);
    let interval = ms(job.period) * if has_halved { 2 } else { 1 };
    let last = earlier.last();
    let scheduled = earlier.iter().rfind(|one| !one.is_requested);
    let item = scheduled.map_or(0, |one| one.run.item);
    let mut due = ms(item) + interval;
    let same =
        earlier.iter().filter(|other| scheduled.is_some_and(|one| other.run.is_same_work(one.run)));
    let made = u32::try_from(same.clone().filter(|other| !other.is_requested).count()).unwrap();
    let mut successes = same.filter(|other| other.run.succeeded).peekable();
    let is_retry_owed = successes.peek().is_none() && (1..job.attempts).contains(&made);
    // A replica that started the occurrence after a loss of data knows of no earlier success.
    let is_forgotten = |success: &Attempt<'_>| {
        scheduled.is_some_and(|one| {
            success.run.began < one.run.began
                && facts.lost_data(&success.until(facts, one.run.began))
        })
    };
    let may_retry = made > 0 && successes.all(is_forgotten);
    let ended = last.map_or(Time::ZERO, |one| facts.left_at(one.run));
    // A replica times its attempt on its own clock, so one that runs fast records a later end.
    let recorded_end = last.map_or(ended, |one| {
        let drift = facts.setup.processes[one.run.process].drift.max(0);
        ended + (ended - one.run.began) * u32::try_from(drift).unwrap() / 1_000_000
    });
    // Another replica gets a head start, and a crashed attempt is waited for.
    let backoff = BACKOFF * (1 << made.min(3)) + SECOND;
    if may_retry {
        let is_next = is_retry_owed && job.catches_up_all;
        due = if is_next { recorded_end } else { due.max(recorded_end) } + backoff;
    }
    let spaced = last
        .map_or(Time::ZERO, |one| one.run.began + at_most(ms(job.at_least).mul_f64(1.01)) + SECOND);
    let spaced = spaced + if may_retry { backoff } else { Duration::ZERO };
    // A new schedule takes over once the old one's replicas have been inactive for five seconds.
    let idle = if has_halved { recorded_end + 5 * SECOND } else { ended };
    let spaced = if job.at_least > 0 { spaced } else { Time::ZERO };
    // A new schedule continues with its next occurrence, even if `at_least` was holding one back.
    let changes = history.replicas.iter().filter(|one| one.times == Times::Halved);
    let held_back =
        changes.map(|one| *one.serves.start()).filter(|at| (ended..=spaced).contains(at));
    let continues = held_back.max().map_or(Time::ZERO, |at| at + interval);
    let due = due.max(idle).max(spaced).max(continues);
    let allowed = if facts.has_whole_seconds() { 3 * SECOND } else { SECOND + ms(300) }
        + 40 * facts.slowest();
    let began = next.map_or(Time::MAX, |one| one.run.began);
    let late = history.replicas.iter().find_map(|replica| {
        // A replica does not wake up for the retry of an occurrence that only another schedule has.
        let is_its_own = replica.times == Times::Usual || item.is_multiple_of(2 * job.period);
        let due = if is_its_own { due } else { due.max(ms(item) + interval) };
        let limit = due.max(*replica.serves.start() + interval) + allowed;
        let end = *replica.serves.end().min(history.calls[replica.call].period().end());
        (limit < end.min(began)).then_some((limit, replica.process, "starts no attempt".to_owned()))
    });
    // After a loss of data, the job can come to an occurrence again that has already succeeded, or
    // has used up its attempts.
    let is_done = |item| {
        let mut own = earlier.iter().filter(|one| one.is_scheduled && one.run.item == item);
        own.clone().filter(|one| one.counts(facts)).count() >= job.attempts as usize
            || own.any(|one| one.run.succeeded)
    };
    let mut owed_item = if is_retry_owed { item } else { item + job.period };
    while is_done(owed_item) {
        owed_item += job.period;
    }
    let skipping = next.zip(scheduled).filter(|(next, _)| {
        job.catches_up_all
            && !has_halved
            && !next.is_requested
            && !next.run.takes.is_zero()
            && next.run.item > owed_item
    });
    let skipping = skipping.map(|(next, last)| {
        (began, next.run.process, format!("goes on to {} after {}", next.run.item, last.run.item))
    });
    let Some((at, process, text)) = late.or(skipping) else { return };
    let since = scheduled.map_or(Time::ZERO, |one| *one.until(facts, at).start());
    let is_paused = history.widest_pause.as_ref().is_some_and(|pause| {
        meet(
            &(*pause.start()..=*pause.end() + 6 * SECOND),
            &(scheduled.map_or(since, |one| ms(one.run.item).min(since))..=at),
        )
    });
    if !is_paused {
        let scope = Scope::of_recipe(facts, keys(), since.saturating_sub(ms(facts.setup.ttl))..=at);
        verdict.charge(Rule::Owed, at, process, text).within_envelope(facts, &scope);
    }
}

fn accounted(facts: &Facts<'_>, verdict: &mut Verdict, attempts: &[Attempt<'_>]) {
    let history = facts.history;
    let Some((due, counted)) = history.occurrences else { return };
    let whole_run = Time::ZERO..=history.end;
    // While only the halved schedule is served, every second time is no occurrence.
    let has_halved = history.replicas.iter().any(|one| one.times == Times::Halved);
    let least = if has_halved { due / 2 } else { due };
    let first_write = history.replicas.first().map_or(Time::ZERO, |one| *one.serves.start());
    let is_lost = facts.lost_data(&(first_write..=history.end));
    if !(least..=due).contains(&counted) {
        let text =
            format!("finds {counted} occurrences in the job's status, of {due} that were due");
        verdict.charge(Rule::Accounted, history.end, 0, text).unless(Excuse::DataLoss, is_lost);
    }
    let successes = attempts.iter().filter(|one| one.is_scheduled && one.run.succeeded);
    let all = successes.clone().map(|one| one.run.item).collect::<BTreeSet<_>>().len() as u64;
    // The last status may have been read before the last success was recorded.
    if !(all.saturating_sub(1)..=all).contains(&history.successes) {
        let is_unrecorded = successes.clone().any(|one| {
            let period = one.until(facts, one.run.ended + SECOND + 10 * facts.slowest());
            facts.is_disturbed(one.run.process, keys(), &period)
                || facts.is_crowded(one.run.process, &period)
                || facts.is_slow_for_recipes(one.run.process)
        });
        let text = format!("finds {} successes in the job's status, of {all}", history.successes);
        verdict
            .charge(Rule::Accounted, *whole_run.end(), 0, text)
            .unless(Excuse::DataLoss, is_lost)
            .unless(Excuse::Unrecorded, history.successes < all && is_unrecorded);
    }
}
