//! Finds the conjunctions that random workloads seldom reach, so that a campaign can count them.

use super::Facts;
use crate::history::{Answer, Request, Verb, meet};
use crate::scenario::Store;

/// Returns the names of those that occurred in a run.
pub(super) fn find(facts: &Facts<'_>) -> Vec<&'static str> {
    let is_register = matches!(facts.setup.store, Store::Register(_));
    let all = [
        ("run with a change of TTL beside a late renewal", has_change_beside_late_renewal(facts)),
        ("run with holders that share a write", is_register && has_concurrent_renewals(facts)),
        ("run with an operator who races a replica", has_racing_operator(facts)),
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

/// Whether a process renewed two leases of one key at the same time.
fn has_concurrent_renewals(facts: &Facts<'_>) -> bool {
    facts.history.requests.values().any(|requests| {
        let renewals = requests.iter().filter(is_renewal);
        renewals.clone().zip(renewals.skip(1)).any(|(earlier, later)| {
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
