//! The rule for tickets.

use lock_core::{ErrorKind, LockClient};

use super::facts::{at_least, at_most};
use super::{Excuse, Facts, Rule, Verdict};
use crate::history::{Answer, Call, CallKind, Issued, Redemption, Request, Time, Verb};

pub(super) fn check(facts: &Facts<'_>, verdict: &mut Verdict) {
    let history = facts.history;
    for call in &history.calls {
        patient(verdict, call);
    }
    for issued in history.tickets.values() {
        let hold = &history.holds[issued.hold];
        if hold.terms.max_hold.is_some_and(|limit| issued.began > hold.received + at_most(limit)) {
            let text = format!("passes {} on after its `max_hold`", hold.key);
            verdict.charge(Rule::Ticket, issued.began, hold.process, text);
        }
    }

    for (index, one) in history.redemptions.iter().enumerate() {
        let Some((at, result)) = one.result else { continue };
        let issued = &history.tickets[&one.ticket];
        let key = issued.ticket.key().as_str();
        let call = &history.calls[one.call];
        let others = history.redemptions.iter().enumerate();
        let mut others = others
            .filter(|(other_index, other)| *other_index != index && other.ticket == one.ticket)
            .map(|(_, other)| other);
        let is_data_lost = facts.lost_data(&(issued.began..=at));
        let mut charge = |text: &str| {
            let text = format!("redeems ticket {} for {key}, {text}", one.ticket);
            let mut charge = verdict.charge(Rule::Ticket, at, call.process, text);
            charge.unless(Excuse::DataLoss, is_data_lost);
            if result.is_err() {
                let mut revocations = history.revocations.iter();
                let is_revoked = revocations
                    .any(|one| one.key == key && one.token > issued.token && one.at <= at);
                charge.unless(Excuse::Revoked, is_revoked);
            }
        };
        match result {
            Ok(token) => {
                if others.any(|other| other.result.is_some_and(|(end, it)| it.is_ok() && end <= at))
                {
                    charge("which has been redeemed before");
                }
                let mut holds = history.holds.iter().filter(|hold| hold.key == key);
                if token <= issued.token
                    || holds.any(|hold| issued.token < hold.token && hold.token < token)
                {
                    charge("but does not follow its issuer directly");
                }
            }
            Err(ErrorKind::Lost) => {
                if !has_expired(issued, at) && !others.any(|other| may_have_used(facts, other, at))
                {
                    charge("and is told that it is lost");
                }
            }
            Err(_) => {}
        }
    }
}

/// Checks that `pass_on` and `redeem` report an outage only after retrying for long enough.
fn patient(verdict: &mut Verdict, call: &Call) {
    let (CallKind::Transfer(ttl), Some(Err(error)), Some(ended)) =
        (call.kind, &call.result, call.ended)
    else {
        return;
    };
    let patience = LockClient::DEFAULT_UNAVAILABLE_AFTER.min(ttl.mul_f64(0.98));
    if error.is_unavailable() && ended < call.began + at_least(patience) {
        verdict.charge(Rule::Ticket, ended, call.process, format!("gives up too early: {error}"));
    }
}

fn has_expired(issued: &Issued, at: Time) -> bool {
    at >= issued.began + at_least(issued.ticket.ttl())
}

/// Whether another delivery may have used the ticket up by a time.
fn may_have_used(facts: &Facts<'_>, other: &Redemption, at: Time) -> bool {
    let call = &facts.history.calls[other.call];
    let is_lost = matches!(other.result, Some((_, Err(ErrorKind::Lost))));
    // If a response is lost, the new lease can expire before a retry finds it.
    let is_unanswered = |one: &Request| {
        one.process == call.process
            && one.verb == Verb::Receive
            && one.answer == Answer::Unknown
            && one.began <= at
            && call.period().contains(&one.began)
    };
    call.began <= at && (!is_lost || facts.requests(&call.keys[0]).iter().any(is_unanswered))
}
