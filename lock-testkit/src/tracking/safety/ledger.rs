//! The safety rules for one key, applied to the requests and responses that a case has seen.
//!
//! The ledger reports only what the recorded times prove. A request takes effect at some instant
//! between being sent and its response arriving, or at any later time if there is no response. An
//! owner therefore *certainly* holds the key from the response that confirms it until one TTL after
//! the request was sent, and only while nothing that could end the lease has been sent.

use std::collections::HashMap;
use std::time::Duration;

use lock_core::backend::{Claim, Mode};
use lock_core::clock::Moment;
use lock_core::{FencingToken, OwnerToken};

use super::vacancy::Vacancy;
use crate::base::failure::Cause;

/// Only the cases for extreme TTLs use leases that are longer than this.
const LONG_TTL: Duration = Duration::from_hours(2);

/// What a request asks for.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Op {
    /// An attempt that can only be granted by its own response.
    Acquire,
    /// An attempt that also joins the queue, which may grant the key at any later time.
    Enqueue,
    /// The receiving side of a hand-over.
    Receive,
    Renew(Duration),
    Raise,
    /// A release, or the giving side of a hand-over.
    Release,
}

/// What a response says about the owner.
#[derive(Clone, Copy)]
pub(super) enum Reply {
    Holds(Option<FencingToken>),
    DoesNotHold,
    Released,
    /// The response allows no conclusion.
    Inconclusive,
    /// The request failed or was dropped.
    None,
}

/// The state of the key when a request was sent.
pub(super) struct Sent {
    op: Op,
    owner: OwnerToken,
    mode: Mode,
    ttl: Duration,
    at: Moment,
    /// The position of the request among the events of the key.
    event: u64,
    /// The largest token issued to another owner that cannot share the key with this one.
    floor: Option<FencingToken>,
    /// The lease that a release gives up.
    lease: Option<Lease>,
}

/// A lease that is certainly live until its deadline.
#[derive(Clone, Copy)]
struct Lease {
    owner: OwnerToken,
    mode: Mode,
    token: Option<FencingToken>,
    /// The event since which the lease has been certain without a gap.
    since: u64,
    deadline: Moment,
}

struct Owner {
    /// The mode of all its claims, or `None` if they differ, in which case the owner is not
    /// checked.
    mode: Option<Mode>,
    /// The number of requests that may have given it the key.
    attempts: u32,
    /// Whether its lease can end at any time, for example by a release that arrives late.
    uncertain: bool,
    /// A renewal replaces the remaining time, and may overtake other requests (guarantee T2).
    shortest_renewal: Duration,
    /// A repeated hand-over may only report the first one, without extending the lease.
    first_hand_over: Option<Moment>,
    last_event: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    events: u64,
    owners: HashMap<OwnerToken, Owner>,
    leases: Vec<Lease>,
    /// The largest token seen in each mode, and its owner.
    largest: HashMap<Mode, (FencingToken, OwnerToken)>,
    /// The last event at which a hook or a revocation may have changed the key.
    disturbed: u64,
    raised: bool,
    lapsed: bool,
    longest_ttl: Duration,
    vacancy: Vacancy,
}

impl Ledger {
    pub(super) fn send(&mut self, claim: &Claim, op: Op, now: Moment) -> Sent {
        let id = *claim.owner_token();
        let mode = claim.mode();
        let event = self.next_event(now);
        let owner = self.owners.entry(id).or_insert(Owner {
            mode: Some(mode),
            attempts: 0,
            uncertain: false,
            shortest_renewal: Duration::MAX,
            first_hand_over: None,
            last_event: event,
        });
        owner.last_event = event;
        self.vacancy.may_hold(id);
        owner.mode = owner.mode.filter(|known| *known == mode);

        let mut at = now;
        let mut ttl = claim.ttl().as_duration();
        match op {
            Op::Acquire | Op::Enqueue => owner.attempts += 1,
            Op::Receive => {
                owner.attempts += 1;
                at = *owner.first_hand_over.get_or_insert(now);
            }
            Op::Renew(renewed) => {
                ttl = renewed;
                owner.shortest_renewal = owner.shortest_renewal.min(ttl);
                for lease in self.leases.iter_mut().filter(|lease| lease.owner == id) {
                    lease.deadline = lease.deadline.min(deadline(now, ttl));
                }
            }
            Op::Raise | Op::Release => {}
        }
        self.longest_ttl = self.longest_ttl.max(ttl);
        let lease = if op == Op::Release || owner.mode.is_none() { self.doubt(id) } else { None };

        // The floor is the largest token of any other owner in a conflicting mode.
        let rivals =
            self.largest.iter().filter(|(theirs, (_, by))| *by != id && clash(mode, **theirs));
        let floor = rivals.map(|(_, (token, _))| *token).max();
        Sent { op, owner: id, mode, ttl, at, event, floor, lease }
    }

    /// Records a response, and returns the rule that it breaks, if any.
    pub(super) fn receive(&mut self, sent: &Sent, reply: Reply, now: Moment) -> Result<(), String> {
        let event = self.next_event(now);
        let owner = self.owners.get_mut(&sent.owner).expect("a response should follow a request");
        if owner.mode.is_none() {
            return Ok(());
        }

        let who = sent.owner.fingerprint();
        match (sent.op, reply) {
            (_, Reply::Holds(token)) => {
                let deadline = deadline(sent.at, sent.ttl.min(owner.shortest_renewal));
                let is_certain = !owner.uncertain && sent.op != Op::Raise && now < deadline;
                self.lapsed |= sent.op != Op::Raise && now >= deadline;

                // Without a certain lease, all that is known is one instant during the request.
                self.exclude(sent, if is_certain { event } else { sent.event }, now).map_err(
                    |rival| format!("two holders: owner {who} got the key while {rival}"),
                )?;
                self.check_same_token(sent, token, now)?;

                if is_certain {
                    let owner = sent.owner;
                    let mode = sent.mode;
                    self.extend(Lease { owner, mode, token, since: event, deadline });
                }
                self.record_token(sent, token)
            }
            (_, Reply::Released) if owner.attempts == 0 => Err(format!(
                "release by a non-owner: owner {who} released the key without ever being granted \
                 it"
            )),
            (_, Reply::Released) => self.exclude(sent, sent.event, now).map_err(|rival| {
                format!("release by a non-owner: owner {who} released the key while {rival}")
            }),
            (op, Reply::DoesNotHold) => {
                owner.attempts -= u32::from(op == Op::Acquire);
                let undisturbed = owner.last_event == sent.event && self.disturbed < sent.event;
                let released = sent.lease.filter(|lease| undisturbed && now < lease.deadline);
                released.as_ref().or(self.own_lease(sent)).map_or(Ok(()), |lease| {
                    Err(format!("a lease vanished: the store denies that {}", lease.describe(now)))
                })
            }
            // A quorum undoes an attempt that fails, which can end the lease of the same owner.
            (Op::Acquire | Op::Enqueue, Reply::None) => {
                self.doubt(sent.owner);
                Ok(())
            }
            (_, Reply::Inconclusive | Reply::None) => Ok(()),
        }
    }

    /// Returns the mistake that would best explain a response, should it turn out to be wrong.
    /// `late` is how long after its TTL a lease may expire.
    pub(super) fn suspect(
        &mut self,
        sent: &Sent,
        reply: Reply,
        now: Moment,
        late: Duration,
    ) -> Option<Cause> {
        match (sent.op, reply) {
            (Op::Raise, _) | (Op::Enqueue, Reply::DoesNotHold) => {}
            (_, Reply::Inconclusive | Reply::None) => {}
            (_, Reply::Holds(_)) => self.vacancy.holds(sent.owner, now.after(sent.ttl + late), now),
            (_, Reply::Released) => self.vacancy.released(sent.owner, now),
            (_, Reply::DoesNotHold) => self.vacancy.does_not_hold(sent.owner),
        }

        if self.disturbed > 0 {
            return None;
        }
        if self.needed_a_long_expiry() && self.denies_a_lease(sent, reply) {
            return Some(Cause::EarlyDeletion);
        }
        if !matches!(reply, Reply::DoesNotHold) {
            return None;
        }

        // An older lease is more likely to have expired early.
        let is_young = |lease: &Lease| lease.deadline.since(now) > sent.ttl * 3 / 4;
        match sent.op {
            Op::Release => sent.lease.filter(is_young).map(|_| Cause::HiddenRetry),
            _ if self.own_lease(sent).is_some_and(is_young) => Some(Cause::StaleRead),
            Op::Acquire => self.vacancy.explain_rejection(sent.at),
            _ => None,
        }
    }

    /// Returns whether the key's record has needed an unusually long expiry. A store is more likely
    /// to have mishandled that than to have read stale data.
    fn needed_a_long_expiry(&self) -> bool {
        // A record must also outlast its token, which counts microseconds.
        self.longest_ttl > LONG_TTL
            || self.largest.values().any(|(token, _)| *token >= FencingToken::MAX_RAISE)
    }

    /// Returns whether a response contradicts a lease that is certainly live.
    fn denies_a_lease(&self, sent: &Sent, reply: Reply) -> bool {
        let is_rival = |one: &Lease| one.owner != sent.owner && clash(one.mode, sent.mode);
        match reply {
            Reply::DoesNotHold => sent.lease.is_some() || self.own_lease(sent).is_some(),
            Reply::Holds(_) => self.leases.iter().any(is_rival),
            Reply::Inconclusive => sent.op == Op::Raise && self.own_lease(sent).is_some(),
            Reply::Released | Reply::None => false,
        }
    }

    /// Records that a hook or a revocation may have ended every lease requested so far.
    pub(super) fn disturb(&mut self, now: Moment) {
        self.disturbed = self.next_event(now);
        self.leases.clear();
        self.owners.values_mut().for_each(|owner| owner.uncertain = true);
    }

    /// Records that the store has lost the key. Tokens keep growing with its clock (guarantee F1),
    /// unless they had been raised beyond it.
    pub(super) fn lose_data(&mut self) {
        if self.raised {
            self.forget_tokens();
        }
    }

    pub(super) fn forget_tokens(&mut self) {
        self.largest.clear();
    }

    pub(super) fn record_raise(&mut self) {
        self.raised = true;
    }

    /// Returns whether any lease could have expired before it was renewed or released.
    pub(super) fn could_have_expired(&self, now: Moment) -> bool {
        self.lapsed || self.leases.iter().any(|lease| lease.deadline <= now)
    }

    fn next_event(&mut self, now: Moment) -> u64 {
        self.lapsed = self.could_have_expired(now);
        self.leases.retain(|lease| now < lease.deadline);
        self.events += 1;
        self.events
    }

    /// Stops relying on an owner, and returns the lease that it had.
    fn doubt(&mut self, id: OwnerToken) -> Option<Lease> {
        self.owners.get_mut(&id)?.uncertain = true;
        let at = self.leases.iter().position(|lease| lease.owner == id)?;
        Some(self.leases.swap_remove(at))
    }

    fn extend(&mut self, new: Lease) {
        match self.leases.iter_mut().find(|lease| lease.owner == new.owner) {
            Some(lease) => lease.deadline = lease.deadline.max(new.deadline),
            None => self.leases.push(new),
        }
    }

    /// Fails if the leases that have been certain since before `event` leave no room for the
    /// sender.
    fn exclude(&self, sent: &Sent, event: u64, now: Moment) -> Result<(), String> {
        let others = self.leases.iter().filter(|one| one.owner != sent.owner && one.since < event);
        // Each permit is judged by its own limit (guarantee P2), and any of them may have come
        // last.
        let modes = others.clone().map(|lease| lease.mode);
        let limit =
            sent.mode.limit().map(|own| modes.clone().filter_map(Mode::limit).fold(own, Ord::max));
        let lenient = limit.map_or(sent.mode, |of| Mode::Permit { of });
        match others.clone().next() {
            Some(rival) if !lenient.fits(modes) => Err(rival.describe(now)),
            _ => Ok(()),
        }
    }

    /// Returns the sender's lease if it was certain for the whole duration of the request.
    fn own_lease(&self, sent: &Sent) -> Option<&Lease> {
        self.leases.iter().find(|lease| lease.owner == sent.owner && lease.since < sent.event)
    }

    /// Fails if a live lease has changed its token, other than by being raised.
    fn check_same_token(
        &self,
        sent: &Sent,
        token: Option<FencingToken>,
        now: Moment,
    ) -> Result<(), String> {
        match self.own_lease(sent) {
            Some(lease) if token < lease.token || token > lease.token && !self.raised => {
                Err(format!(
                    "the fencing token changed from {:?} to {token:?} while {}",
                    lease.token,
                    lease.describe(now)
                ))
            }
            _ => Ok(()),
        }
    }

    fn record_token(&mut self, sent: &Sent, token: Option<FencingToken>) -> Result<(), String> {
        let Some(token) = token.filter(|_| self.disturbed < sent.event) else { return Ok(()) };
        let largest = self.largest.entry(sent.mode).or_insert((token, sent.owner));
        if token > largest.0 {
            *largest = (token, sent.owner);
        }
        match sent.floor {
            Some(floor) if token <= floor => Err(format!(
                "a fencing token went backwards: owner {} got {token} after an earlier holder had \
                 {floor}",
                sent.owner.fingerprint()
            )),
            _ => Ok(()),
        }
    }
}

impl Lease {
    fn describe(&self, now: Moment) -> String {
        let owner = self.owner.fingerprint();
        let left = self.deadline.since(now);
        format!("owner {owner} held it, with a lease that could not expire for another {left:?}")
    }
}

/// Returns the earliest time at which a lease can expire. A store's clock may run 1% fast, and
/// count in whole milliseconds.
fn deadline(sent: Moment, ttl: Duration) -> Moment {
    sent.after((ttl - ttl / 100).saturating_sub(Duration::from_millis(2)))
}

/// Returns whether two claims can never hold the key together.
fn clash(one: Mode, other: Mode) -> bool {
    !one.fits([other]) && !other.fits([one])
}
