//! Finding deadlocks in the waits and holds of a run.
//!
//! A cycle among replicas is not enough, because their unrelated tasks can form one. Each hold in
//! the cycle must *depend* on the next wait, which takes one of two kinds of evidence:
//!
//! * The wait is part of the work that runs under the lock.
//! * The lock is released at the instant at which the wait fails or succeeds, or at which the key
//!   that it got is released.
//!
//! One of the waits must also fail, with the second kind of evidence. Its failure is delayed by a
//! few milliseconds, so that a release which was due at that time anyway does not count.

use std::collections::BTreeMap;
use std::time::Duration;

use lock_core::backend::Mode;
use lock_core::observe::{AcquireOutcome, Event, EventKind, HoldOutcome};
use lock_core::{ErrorKind, LockKey};
use tokio::task;
use tokio::time::Instant;

use super::timeline::Timeline;

/// How long a cycle must have lasted, with no incident in effect. It is less than the default
/// wait, or no deadlock would count.
const STUCK_FOR: Duration = Duration::from_secs(20);

/// The delay of a failure. Tests rarely sleep for this time.
const DELAY: Duration = Duration::from_millis(7);

/// Every acquisition of a run that has waited or succeeded.
#[derive(Debug, Default)]
pub(super) struct History {
    are_deadlocks_allowed: bool,
    claims: BTreeMap<u64, Claim>,
    /// The locks whose work is being polled, outermost first.
    working_under: Vec<u64>,
    /// The waits that have failed in a cycle, and when.
    suspects: Vec<(u64, Instant)>,
}

/// An acquisition, and the hold that results from it.
#[derive(Debug)]
struct Claim {
    id: u64,
    replica: usize,
    task: Option<task::Id>,
    key: LockKey,
    mode: Option<Mode>,
    /// The locks to whose work it belongs.
    within: Vec<u64>,
    /// Whether its task runs work under it, in which case the task's other waits are unrelated.
    has_work: bool,
    /// Whether a crash has stopped its work or its task.
    is_stopped: bool,
    wait: Option<Span>,
    hold: Option<Span>,
}

#[derive(Clone, Copy, Debug)]
struct Span {
    start: Instant,
    end: Option<Instant>,
    /// Whether its end is evidence, unlike that of one that was dropped, cancelled or lost.
    is_complete: bool,
}

/// A lock that a replica holds, and a key for which it waits meanwhile.
type Pair<'a> = (&'a Claim, &'a Claim);

impl History {
    /// Creates a history that suspects no wait, and so neither delays one nor finds a deadlock.
    pub(super) fn allowing_deadlocks() -> Self {
        Self { are_deadlocks_allowed: true, ..Self::default() }
    }

    /// Notes that the work under these locks is being polled, until [`leave`](Self::leave).
    pub(super) fn enter(&mut self, holds: &[u64]) {
        for id in holds {
            if let Some(claim) = self.claims.get_mut(id).filter(|claim| !claim.has_work) {
                claim.has_work = claim.task == task::try_id();
            }
        }
        self.working_under.extend(holds);
    }

    pub(super) fn leave(&mut self, holds: &[u64]) {
        self.working_under.truncate(self.working_under.len().saturating_sub(holds.len()));
    }

    /// Notes that a crash has stopped the work under these locks, and the current spawned task.
    pub(super) fn stop(&mut self, holds: &[u64]) {
        let task = task::try_id();
        for claim in self.claims.values_mut() {
            claim.is_stopped |= holds.contains(&claim.id) || task.is_some() && claim.task == task;
        }
    }

    pub(super) fn is_stopped(&self, event: &Event) -> bool {
        event.id().and_then(|id| self.claims.get(&id)).is_some_and(|claim| claim.is_stopped)
    }

    /// Adds an event. `calm_for` returns for how long no incident has been in effect.
    pub(super) fn add(&mut self, replica: usize, event: &Event, calm_for: impl Fn() -> Duration) {
        let Some(id) = event.id() else { return };
        let now = Instant::now();
        match *event.kind() {
            EventKind::Waiting { .. } => self.claim(id, replica, event).wait = Span::open(now),
            EventKind::AcquireEnded { outcome, .. } => match outcome {
                AcquireOutcome::Acquired { fencing, .. } => {
                    let claim = self.claim(id, replica, event);
                    claim.wait = claim.wait.map(|wait| wait.complete(now));
                    // `until_free` succeeds without a grant.
                    claim.hold = fencing.and(Span::open(now));
                }
                AcquireOutcome::NotAcquired(ErrorKind::TimedOut | ErrorKind::Contended)
                    if !self.are_deadlocks_allowed
                        && calm_for() >= STUCK_FOR
                        && self.is_in_cycle(id, now) =>
                {
                    self.suspects.push((id, now));
                    self.change(id, |claim| &mut claim.wait, |wait| wait.complete(now + DELAY));
                }
                _ => self.change(id, |claim| &mut claim.wait, |wait| wait.cut(now)),
            },
            // A crash ends all holds at one instant, and so can the end of a pause.
            EventKind::HoldEnded { outcome: HoldOutcome::GivenBack, .. }
                if !self.suspects.is_empty()
                    && calm_for() >= STUCK_FOR
                    && !self.is_work_dropped(id) =>
            {
                self.change(id, |claim| &mut claim.hold, |hold| hold.complete(now));
            }
            EventKind::HoldEnded { .. } => {
                self.change(id, |claim| &mut claim.hold, |hold| hold.cut(now));
            }
            _ => {}
        }
    }

    /// Returns for how long the failure of this acquisition must be kept from its caller.
    pub(super) fn delay_of_failure(&self, id: u64) -> Option<Duration> {
        self.suspects.iter().any(|(suspect, _)| *suspect == id).then_some(DELAY)
    }

    /// Describes the run's first deadlock, if it had one, and returns when a wait in it failed.
    pub(super) fn deadlock(&self, timeline: &Timeline) -> Option<(String, Instant)> {
        self.suspects.iter().find_map(|&(failed, at)| {
            let cycle = self.cycle(at, STUCK_FOR, |(holder, waiter)| {
                let is_nested = waiter.id != failed && waiter.within.contains(&holder.id);
                is_nested || may_depend((holder, waiter)) && has_followed((holder, waiter))
            });
            cycle
                .iter()
                .any(|(_, waiter)| waiter.id == failed)
                .then(|| (describe(&cycle, timeline), at))
        })
    }

    /// Describes the replicas that wait for each other now, which need not be a deadlock.
    pub(super) fn current_cycle(&self, timeline: &Timeline) -> Option<String> {
        let cycle = self.cycle(Instant::now(), Duration::ZERO, |_| true);
        (!cycle.is_empty()).then(|| describe(&cycle, timeline))
    }

    /// Returns whether a lock that is being released has work, which is not what releases it.
    fn is_work_dropped(&self, id: u64) -> bool {
        self.claims.get(&id).is_some_and(|claim| claim.has_work)
            && !self.working_under.contains(&id)
    }

    fn is_in_cycle(&self, id: u64, now: Instant) -> bool {
        let wait = self.claims.get(&id).and_then(|claim| claim.wait);
        wait.is_some_and(|wait| wait.has_lasted(STUCK_FOR, now))
            && self.cycle(now, STUCK_FOR, may_depend).iter().any(|(_, waiter)| waiter.id == id)
    }

    /// Returns the pairs that wait for each other `at` some moment, and have done so for `time`.
    fn cycle(
        &self,
        at: Instant,
        time: Duration,
        depends: impl Fn(Pair<'_>) -> bool,
    ) -> Vec<Pair<'_>> {
        let lasting = |span: fn(&Claim) -> Option<Span>| {
            let claims = self.claims.values();
            Vec::from_iter(claims.filter(|one| span(one).is_some_and(|it| it.has_lasted(time, at))))
        };
        let waiters = lasting(|claim| claim.wait);
        let mut pairs = Vec::new();
        for holder in lasting(|claim| claim.hold) {
            let own =
                waiters.iter().filter(|it| it.replica == holder.replica && it.id != holder.id);
            pairs.extend(own.map(|waiter| (holder, *waiter)).filter(|pair| depends(*pair)));
        }

        // Remove the pairs that the others do not hold up, and those that hold up nobody.
        loop {
            let rest = Vec::from_iter(pairs.iter().copied().filter(|(holder, waiter)| {
                is_blocked(waiter, &pairs) && pairs.iter().any(|(_, next)| next.key == holder.key)
            }));
            if rest.len() == pairs.len() {
                return rest;
            }
            pairs = rest;
        }
    }

    fn claim(&mut self, id: u64, replica: usize, event: &Event) -> &mut Claim {
        self.claims.entry(id).or_insert_with(|| Claim {
            id,
            replica,
            task: task::try_id(),
            key: event.key().clone(),
            mode: event.mode(),
            within: self.working_under.clone(),
            has_work: false,
            is_stopped: false,
            wait: None,
            hold: None,
        })
    }

    fn change(
        &mut self,
        id: u64,
        span: fn(&mut Claim) -> &mut Option<Span>,
        change: impl FnOnce(Span) -> Span,
    ) {
        if let Some(span) = self.claims.get_mut(&id).map(span) {
            *span = span.map(change);
        }
    }
}

/// Returns whether the wait is part of the lock's work, or follows it in the task that has its guard.
fn may_depend((holder, waiter): Pair<'_>) -> bool {
    let is_later = waiter.wait.map(|wait| wait.start) >= holder.hold.map(|hold| hold.start);
    waiter.within.contains(&holder.id) || !holder.has_work && holder.task == waiter.task && is_later
}

/// Returns whether the lock was released when the wait ended, or together with what that got.
fn has_followed((holder, waiter): Pair<'_>) -> bool {
    let completed = |span: Option<Span>| span.filter(|span| span.is_complete)?.end;
    let released = completed(holder.hold);
    released.is_some() && [completed(waiter.wait), completed(waiter.hold)].contains(&released)
}

/// Returns whether the holders in these pairs suffice to keep a waiter out.
fn is_blocked(waiter: &Claim, pairs: &[Pair<'_>]) -> bool {
    let mut holders = Vec::from_iter(pairs.iter().map(|(holder, _)| *holder));
    holders.retain(|holder| holder.key == waiter.key);
    holders.dedup_by_key(|holder| holder.id);

    let is_permit = |claim: &&Claim| matches!(claim.mode, Some(Mode::Permit { .. }));
    match waiter.mode {
        Some(Mode::Permit { of, .. }) if holders.iter().all(is_permit) => {
            u32::try_from(holders.len()).is_ok_and(|taken| taken >= of.get())
        }
        // Even a reader that waits beside a reader depends on it, through the writer between them.
        _ => !holders.is_empty(),
    }
}

/// Describes a cycle, and makes the timeline keep the lines of its keys.
fn describe(cycle: &[Pair<'_>], timeline: &Timeline) -> String {
    let mut parts = Vec::from_iter(cycle.iter().map(|(holder, waiter)| {
        let held = holder.key.as_str();
        let wanted = waiter.key.as_str();
        timeline.name(held);
        format!("replica {} holds {held:?} and waits for {wanted:?}", holder.replica)
    }));
    parts.sort();
    parts.dedup();
    parts.join(", ")
}

impl Span {
    fn open(start: Instant) -> Option<Self> {
        Some(Self { start, end: None, is_complete: false })
    }

    fn complete(self, end: Instant) -> Self {
        Self { end: Some(end), is_complete: true, ..self }
    }

    fn cut(self, end: Instant) -> Self {
        Self { end: Some(end), ..self }
    }

    fn has_lasted(self, time: Duration, at: Instant) -> bool {
        self.start + time <= at && self.end.is_none_or(|end| end > at)
    }
}
