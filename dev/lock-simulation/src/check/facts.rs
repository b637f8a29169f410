//! The questions that several rules ask of a history.

use std::collections::HashMap;
use std::time::Duration;

use lock_core::OwnerFingerprint;

use crate::history::{
    Answer, Call, CallKind, History, Hit, Hold, Period, Request, Time, Verb, WorkRun, meet,
};
use crate::keys::Keys;
use crate::scenario::{Fault, FaultKind, Mode, Setup, Store, ms};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// What a timer or the rounding of a time can add.
pub(super) const TICK: Duration = ms(3);

/// How long a failed request can still affect its key: a backoff, and a quorum's probes.
pub(super) const AFTERMATH: Duration = Duration::from_secs(5);

pub(super) struct Facts<'a> {
    pub(super) setup: &'a Setup,
    pub(super) history: &'a History,
    by_owner: HashMap<OwnerFingerprint, Vec<&'a Request>>,
}

/// Returns the longest true time that a process's clock may need for this much.
pub(super) fn at_most(time: Duration) -> Duration {
    time.mul_f64(1.011) + TICK
}

/// Returns the shortest.
pub(super) fn at_least(time: Duration) -> Duration {
    time.mul_f64(0.989).saturating_sub(TICK)
}

impl Call {
    pub(super) fn key_set(&self) -> Keys {
        Keys::of_all(&self.keys)
    }
}

impl<'a> Facts<'a> {
    pub(super) fn new(setup: &'a Setup, history: &'a History) -> Self {
        let mut by_owner = HashMap::<_, Vec<_>>::new();
        for request in history.requests.values().flatten() {
            request
                .owner
                .into_iter()
                .for_each(|owner| by_owner.entry(owner).or_default().push(request));
        }
        Self { setup, history, by_owner }
    }

    pub(super) fn requests(&self, key: &str) -> &'a [Request] {
        self.history.requests.get(key).map_or(&[], Vec::as_slice)
    }

    pub(super) fn requests_of(
        &self,
        owner: OwnerFingerprint,
    ) -> impl DoubleEndedIterator<Item = &'a Request> + Clone {
        self.by_owner.get(&owner).into_iter().flatten().copied()
    }

    pub(super) fn processes(&self) -> impl Iterator<Item = usize> + use<> {
        0..self.setup.processes.len()
    }

    /// Returns how long an operation takes on the slowest link.
    pub(super) fn slowest(&self) -> Duration {
        self.processes().map(|id| self.setup.operation(id)).max().unwrap()
    }

    /// Whether the store's clock shows only whole seconds.
    pub(super) fn has_whole_seconds(&self) -> bool {
        matches!(self.setup.store, Store::Register(setup) if setup.whole_seconds)
    }

    /// Whether any call asks for permits of a key.
    pub(super) fn is_semaphore(&self, key: &str) -> bool {
        self.history.calls.iter().any(|call| match call.kind {
            CallKind::Acquire(usage) => {
                matches!(usage.mode, Mode::Permit(_)) && call.keys[0] == key
            }
            CallKind::Set { permits, .. } => permits.is_some() && call.keys[0] == key,
            _ => false,
        })
    }

    /// Whether the replica with this index had reported the served job's pause before a time.
    pub(super) fn has_seen_pause(&self, replica: usize, before: Time) -> bool {
        let mut gauges = self.history.gauges.iter();
        gauges.any(|one| one.replica == replica && one.is_paused && one.at < before)
    }

    /// Returns when a run's work and its task had both ended.
    pub(super) fn left_at(&self, run: &WorkRun) -> Time {
        run.task.map_or(run.ended, |task| self.history.holds[task].ended.max(run.ended))
    }

    /// Returns the times at which a node lost data in a period.
    pub(super) fn losses(&self, period: Period) -> impl Iterator<Item = Time> + Clone + use<'a> {
        let faults = self.history.faults.iter().filter(|fault| fault.kind.loses_data());
        faults.map(Fault::start).filter(move |time| period.contains(time))
    }

    pub(super) fn is_racy(&self) -> bool {
        matches!(self.setup.store, Store::Register(setup) if !setup.exclusive)
    }

    /// Returns the faults that a process's requests for some keys depended on in a period.
    ///
    /// A fault on another key counts only if it took up slots that were scarce, or on a quorum,
    /// whose locks share what they know about the nodes.
    pub(super) fn hits(
        &self,
        process: usize,
        keys: Keys,
        period: Period,
    ) -> impl Iterator<Item = &'a Hit> + Clone + use<'a> {
        let is_shared = self.setup.nodes() > 1 || self.is_crowded(process, &period);
        // A key that hangs cannot use up the slots of the others (guarantee G3).
        let is_isolated = self.setup.nodes() == 1 && self.setup.max_requests >= Some(5);
        // A register's batch takes several requests, and all members depend on each of them.
        let is_register = matches!(self.setup.store, Store::Register(_));
        let batches = &self.history.batches;
        let is_batched = move |hit: &Hit| {
            batches.iter().any(|(sender, all, at)| {
                let is_in_flight = (*at..=*at + AFTERMATH).contains(hit.period.start());
                *sender == process && is_in_flight && all.meets(keys) && all.meets(hit.keys)
            })
        };

        self.history.hits.iter().filter(move |hit| {
            let spreads = is_shared && !(is_isolated && matches!(hit.kind, FaultKind::Block(_)));
            hit.process == process
                && meet(&(*hit.period.start()..=hit.felt_until), &period)
                && (spreads || hit.keys.meets(keys) || is_register && is_batched(hit))
        })
    }

    /// Whether there was such a fault in a period, or just before it.
    pub(super) fn is_disturbed(&self, process: usize, keys: Keys, period: &Period) -> bool {
        let period = period.start().saturating_sub(AFTERMATH)..=*period.end();
        self.hits(process, keys, period).next().is_some()
    }

    /// The same for any process.
    pub(super) fn is_any_disturbed(&self, keys: Keys, period: &Period) -> bool {
        self.processes().any(|process| self.is_disturbed(process, keys, period))
    }

    pub(super) fn was_paused(&self, process: usize, period: &Period) -> bool {
        let mut hits = self.history.hits.iter();
        hits.any(|hit| {
            hit.process == process && hit.kind == FaultKind::Pause && meet(&hit.period, period)
        })
    }

    pub(super) fn has_crashed(&self, process: usize, period: &Period) -> bool {
        let mut crashes = self.history.faults.iter().filter(|fault| fault.kind == FaultKind::Crash);
        crashes.any(|crash| crash.affects(process) && period.contains(&crash.start()))
    }

    /// Whether a process had so many requests in flight in a period that others waited.
    pub(super) fn is_crowded(&self, process: usize, period: &Period) -> bool {
        self.history.crowds.iter().any(|(one, crowd)| {
            *one == process && crowd.start().max(period.start()) < crowd.end().min(period.end())
        })
    }

    /// Counts a process's writes to the records of some keys that lost a race in a period.
    pub(super) fn conflicts(&self, process: usize, keys: Keys, period: &Period) -> u32 {
        let all = self.history.conflicts.iter();
        let own =
            all.filter(|(one, key, at)| *one == process && key.meets(keys) && period.contains(at));
        own.count().try_into().unwrap()
    }

    /// Whether any node lost data in a period.
    pub(super) fn lost_data(&self, period: &Period) -> bool {
        self.losses(period.clone()).next().is_some()
    }

    /// Returns when a hold's owner token was generated, which is before any request for it.
    pub(super) fn asked(&self, hold: &Hold) -> Time {
        self.history.owners[&hold.owner].1
    }

    /// Whether an operator had asked to revoke a hold by a time.
    pub(super) fn was_revoked(&self, hold: &Hold, by: Time) -> bool {
        let mut asked = self.history.revocations.iter().filter(|one| one.at <= by);
        // On a quorum, a holder's token can change, and two readers can have the same one.
        asked.any(|one| one.owner == hold.owner || (&one.key, one.token) == (&hold.key, hold.token))
    }

    /// Whether a node may have lost a lease along with its data.
    pub(super) fn was_wiped(&self, hold: &Hold, by: Time) -> bool {
        self.lost_data(&(self.asked(hold)..=by))
    }

    /// Whether a lock was resumed while a renewal with a shorter TTL could still arrive.
    pub(super) fn has_late_renewal(&self, hold: &Hold) -> bool {
        let mut renewals = self.requests_of(hold.owner).filter(|one| one.verb == Verb::Renew);
        renewals.any(|one| {
            // A quorum does not wait for its slowest nodes.
            let is_open =
                matches!(one.answer, Answer::Unknown | Answer::Skipped) || self.setup.nodes() > 1;
            is_open
                && one.ttl < hold.ttls[0]
                && one.began < hold.received
                && hold.received < one.ended + 60 * SECOND
        })
    }

    /// Whether a recipe cannot count on a process's requests to finish within a lease or a timeout.
    pub(super) fn is_slow_for_recipes(&self, process: usize) -> bool {
        let limit = ms(self.setup.ttl).min(self.setup.timeout(process) * 2);
        // A quorum's nodes get a little over a second for an acquisition's two rounds.
        let limit = if self.setup.nodes() > 1 { limit.min(ms(1_800)) } else { limit };
        self.setup.operation(process) * 3 > limit
    }
}
