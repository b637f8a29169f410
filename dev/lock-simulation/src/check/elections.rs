//! The rule that observers see who holds a key.

use super::facts::{SECOND, at_most};
use super::{Excuse, Facts, Rule, Scope, Verdict};
use crate::history::{Answer, Call, CallKind, Hold, Period, Verb, View, meet};
use crate::keys::Keys;
use crate::scenario::Mode;

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    for seen in &facts.history.inspections {
        let missed = holders(facts, &seen.key, &seen.period)
            .filter(|hold| !seen.holders.contains(&hold.owner));
        missed.for_each(|hold| charge_missed(facts, verdict, seen.process, hold, &seen.period));
    }
    for (index, call) in
        facts.history.calls.iter().enumerate().filter(|(_, call)| call.kind == CallKind::Elect)
    {
        let views: Vec<_> = facts.history.views.iter().filter(|view| view.call == index).collect();
        candidate(facts, verdict, call, &views);
    }
}

/// Returns the exclusive holds of a key that were trusted throughout a period.
fn holders<'a>(
    facts: &Facts<'a>,
    key: &'a str,
    period: &'a Period,
) -> impl Iterator<Item = &'a Hold> {
    facts.history.holds.iter().filter(move |hold| {
        let covers =
            |trusted: Period| trusted.start() < period.start() && period.end() < trusted.end();
        hold.key == key && hold.mode == Mode::Exclusive && hold.trusted().is_some_and(covers)
    })
}

fn charge_missed(
    facts: &Facts<'_>,
    verdict: &mut Verdict,
    process: usize,
    hold: &Hold,
    period: &Period,
) {
    let at = *period.end();
    let scope = Scope {
        processes: vec![process],
        ..Scope::of_recipe(facts, Keys::of(&hold.key), period.clone())
    };
    verdict
        .charge(
            Rule::Seen,
            at,
            process,
            format!("does not see that p{} holds {}", hold.process, hold.key),
        )
        .within_envelope(facts, &scope)
        .unless(Excuse::Revoked, facts.was_revoked(hold, at))
        .unless(Excuse::DataLoss, facts.was_wiped(hold, at));
}

fn candidate(facts: &Facts<'_>, verdict: &mut Verdict, call: &Call, views: &[&View]) {
    let mut latest = None;
    for view in views {
        let mut inspections =
            facts.requests("leader").iter().filter(|one| one.verb == Verb::Inspect);
        let was_vacant = inspections.any(|one| {
            one.process == call.process && one.ended == view.at && one.answer == Answer::No
        });
        if view.is_vacant && !was_vacant {
            verdict.charge(Rule::Seen, view.at, call.process, "takes the leader for absent".into());
        } else if view.term.is_some() && view.term < latest {
            verdict.charge(Rule::Seen, view.at, call.process, "sees an earlier term again".into());
        }
        latest = latest.max(view.term);
    }
    // A follower polls once a second, and pauses for up to another after a term of its own.
    let time_to_learn = at_most(2 * SECOND) + 6 * facts.slowest();
    let end = call.shutdown.map_or(*call.period().end(), |(at, _)| at);
    for leader in facts.history.holds.iter().filter(|hold| hold.key == "leader") {
        let start = leader.received.max(call.began) + crate::scenario::ms(1);
        let period = start..=start + time_to_learn;
        let known = views.iter().rfind(|view| view.at <= *period.end());
        let is_known = known.is_some_and(|view| {
            view.leader == Some(leader.owner)
                && view.term.map_or(facts.setup.nodes() > 1, |term| term == leader.token)
        });
        let leads = holders(facts, "leader", &period).any(|hold| hold.owner == leader.owner);
        // After a loss of data, a candidate goes on leading until its next renewal, and does not
        // look for another leader meanwhile.
        let still_leads = facts.history.holds.iter().any(|own| {
            (own.process, &own.key) == (call.process, &leader.key)
                && own.owner != leader.owner
                && meet(&(own.received..=own.ended), &period)
                && facts.was_wiped(own, leader.received)
        });
        if leads && *period.end() < end && !is_known && !still_leads {
            charge_missed(facts, verdict, call.process, leader, &period);
        }
    }
}
