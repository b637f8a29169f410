//! Finds the conjunctions that random workloads seldom reach, so that a campaign can count them.

use super::Facts;
use crate::history::{Answer, Recipe, Request, Verb, meet};
use crate::scenario::Store;

/// Returns the names of those that occurred in a run.
pub(super) fn find(facts: &Facts<'_>) -> Vec<&'static str> {
    let is_register = matches!(facts.setup.store, Store::Register(_));
    let is_cheap = matches!(facts.setup.store, Store::Register(setup) if setup.cheap);
    let is_shared_attempt = |request: &&Request| request.is_attempt() && !request.is_exclusive;
    let all = [
        ("run with a hand-over to a waiter on a register", is_cheap && has_served_waiter(facts)),
        ("run with attempts that share a write", is_cheap && overlap(facts, is_shared_attempt)),
        ("run with permits that enter together", has_invited_permits(facts)),
        ("run with a change of TTL beside a late renewal", has_change_beside_late_renewal(facts)),
        ("run with holders that share a write", is_register && overlap(facts, is_renewal)),
        ("run with an operator who races a replica", has_racing_operator(facts)),
        ("run with a marker that a probe finds", finds_marker(facts, Verb::Acquire, Answer::No)),
        ("run with a marker that a read finds", finds_marker(facts, Verb::Inspect, Answer::Yes)),
    ];
    all.into_iter().filter_map(|(what, has_occurred)| has_occurred.then_some(what)).collect()
}

fn is_renewal(request: &&Request) -> bool {
    request.verb == Verb::Renew
}

fn has_change_beside_late_renewal(facts: &Facts<'_>) -> bool {
    let mut changers = facts.history.holds.iter().filter(|hold| hold.ttls.len() > 1);
    changers.any(|hold| {
        let renewals = facts.requests_of(hold.owner).filter(is_renewal);
        renewals.clone().zip(renewals.skip(1)).any(|(earlier, later)| {
            let is_open = earlier.answer == Answer::Unknown || earlier.ended > later.began;
            is_open && earlier.ttl != later.ttl
        })
    })
}

/// Whether a call of `Once` was granted its lock, and then got this answer about the marker.
fn finds_marker(facts: &Facts<'_>, verb: Verb, answer: Answer) -> bool {
    facts.history.runs.iter().filter(|run| run.recipe == Recipe::Once).any(|run| {
        let grants = facts.requests(&facts.history.holds[run.hold].key).iter();
        grants.filter(|one| one.is_grant() && one.began > run.ended).any(|grant| {
            facts.requests(&run.marker).iter().any(|one| {
                (one.process, one.began) == (grant.process, grant.ended)
                    && (one.verb, one.answer) == (verb, answer)
            })
        })
    })
}

/// Whether a hand-over went to an owner that had asked for the key, unlike a ticket's.
fn has_served_waiter(facts: &Facts<'_>) -> bool {
    let requests = facts.history.requests.values().flatten();
    let received = requests.filter(|one| one.verb == Verb::Receive && one.answer == Answer::Yes);
    received
        .filter_map(|one| one.owner)
        .any(|owner| facts.requests_of(owner).any(|one| one.verb == Verb::Enqueue))
}

/// Whether a process asked for several permits at the moment when it was granted one.
fn has_invited_permits(facts: &Facts<'_>) -> bool {
    let mut semaphores = facts.history.requests.iter().filter(|(key, _)| facts.is_semaphore(key));
    semaphores.any(|(_, requests)| {
        let attempts = requests.iter().filter(|one| one.is_attempt() && !one.is_exclusive);
        attempts.clone().filter(|one| one.is_grant() && one.ended > one.began).any(|grant| {
            let follows = |one: &&Request| one.process == grant.process && one.began == grant.ended;
            attempts.clone().filter(follows).count() > 1
        })
    })
}

/// Whether a process made such requests for two owners of one key at the same time.
fn overlap(facts: &Facts<'_>, is_counted: fn(&&Request) -> bool) -> bool {
    facts.history.requests.values().any(|requests| {
        let counted = requests.iter().filter(is_counted);
        counted.clone().zip(counted.skip(1)).any(|(earlier, later)| {
            earlier.process == later.process
                && earlier.owner != later.owner
                && earlier.ended > later.began
        })
    })
}

/// Whether a request was being withdrawn while a replica held the job's lock to start an attempt.
fn has_racing_operator(facts: &Facts<'_>) -> bool {
    facts.history.asked.iter().filter_map(|asked| asked.withdrawing).any(|at| {
        let withdrawal = at..=at + 4 * facts.slowest();
        facts
            .requests("served")
            .iter()
            .filter(|one| one.is_grant())
            .any(|grant| meet(&(grant.began..=grant.ended + 6 * facts.slowest()), &withdrawal))
    })
}
