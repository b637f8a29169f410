//! The parts of `Subject` that cases use: time units, locks, clients and skips.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_core::backend::{Claim, Limit, Mode, Release, Signal, Ttl};
use lock_core::clock::Clock;
use lock_core::{
    Capabilities, Capability, ClientBuilder, LockClient, LockKey, LockProvider, OwnerToken,
};
use lock_memory::{Faults, Faulty};

use super::Subject;
use super::state::RunState;
use crate::base::pace::Pace;
use crate::base::pins::Pins;
use crate::base::skip::{Skip, SkipKind};
use crate::tracking::handle::Handle;
use crate::tracking::resend::{Resending, Resends};
use crate::tracking::slot::Slot;
use crate::tracking::steps::{Action, StepTracker};

/// The longest TTL that cases use, in units. The unit shrinks if the provider does not support it.
const LONG_TTL_UNITS: u32 = 60;

/// Every unit is a multiple of this, so that fractions of a unit are whole milliseconds, like TTLs.
const UNIT_STEP: Duration = Duration::from_millis(100);

impl Subject {
    pub(crate) fn steps(&self) -> &Arc<StepTracker> {
        &self.during.steps
    }

    pub(crate) fn resends(&self) -> &Arc<Resends> {
        self.during.steps.resends()
    }

    /// Prepares the subject for a run. In exact time no failure is ever rerun, so the cases'
    /// assertions are enough and the monitor is omitted.
    pub(crate) fn during(mut self, during: RunState) -> Self {
        self.during = during;
        if self.is_exact() { self } else { self.monitored() }
    }

    pub(crate) fn suite(&self) -> &'static str {
        self.during.suite
    }

    pub(crate) fn latency(&self) -> Duration {
        self.during.latency
    }

    pub(crate) fn is_quorum(&self) -> bool {
        self.provider.info().name() == "quorum"
    }

    pub(crate) fn is_tied_to_one_runtime(&self) -> bool {
        self.is_tied_to_one_runtime
    }

    pub(crate) fn has_another(&self) -> bool {
        self.another.is_some()
    }

    pub(crate) fn require_another(&self) -> Option<&Arc<dyn LockProvider>> {
        self.given("another", self.another.as_ref())
    }

    pub(crate) fn require_neighbour(&self) -> Option<&Arc<dyn LockProvider>> {
        self.given("neighbour", self.neighbour.as_ref())
    }

    pub(crate) fn neighbour_if_given(&self) -> Option<&Arc<dyn LockProvider>> {
        self.neighbour.as_ref()
    }

    pub(crate) fn expected(&self) -> Option<Capabilities> {
        self.expected
    }

    pub(crate) fn capabilities(&self) -> Capabilities {
        self.capabilities
    }

    pub(crate) fn has(&self, capability: Capability) -> bool {
        self.capabilities.has(capability)
    }

    /// Skips the case and returns `true` if it cannot use a capability that it needs.
    pub(crate) fn lacks(&self, capability: Capability) -> bool {
        if !self.has(capability) {
            self.unsupported(format!("the provider does not have {capability}"));
        } else if capability == Capability::Queue && !self.can_queue() {
            self.skip(
                SkipKind::Slow,
                "a round trip takes too long to confirm a grant by the queue",
            );
        } else {
            return false;
        }
        true
    }

    /// Like [`lacks`](Self::lacks), but a missing capability needs no entry in a list of skips unless
    /// that list is strict. New cases use this, so that existing lists keep passing.
    pub(crate) fn lacks_optional(&self, capability: Capability) -> bool {
        if self.has(capability) {
            return self.lacks(capability);
        }
        self.skip(SkipKind::OptIn, format!("the provider does not have {capability}"));
        true
    }

    /// Returns whether the store has a queue and is fast enough for a waiter to confirm its grant.
    /// The confirmation window is fixed, so a longer unit does not help.
    pub(crate) fn can_queue(&self) -> bool {
        self.has(Capability::Queue) && self.latency() < Signal::CONFIRM_WINDOW * 2 / 3
    }

    /// Returns whether to skip a case that takes minutes of real time.
    pub(crate) fn takes_minutes(&self) -> bool {
        let is_skipped = !self.is_virtual() && std::env::var_os("LOCK_TESTKIT_SLOW").is_none();
        if is_skipped {
            self.skip(
                SkipKind::Lengthy,
                "it takes minutes of real time; set `LOCK_TESTKIT_SLOW` to run it",
            );
        }
        is_skipped
    }

    /// Marks the case as skipped because the subject lacks a capability or a hook.
    pub(crate) fn unsupported(&self, reason: impl Into<String>) {
        self.skip(SkipKind::Unsupported, reason);
    }

    /// Marks the case as skipped.
    pub(crate) fn skip(&self, kind: SkipKind, reason: impl Into<String>) {
        self.during.skip.set(kind, reason);
    }

    pub(crate) fn skipped(&self) -> Option<Skip> {
        self.during.skip.get()
    }

    pub(crate) fn pins(&self) -> &Pins {
        &self.pins
    }

    /// Returns this many units of time.
    ///
    /// The unit is rounded to whole milliseconds, because a TTL is rounded up and would otherwise
    /// be longer than the duration it was made from.
    pub(crate) fn units(&self, count: u32) -> Duration {
        let unit = self.preferred_unit().max(self.during.min_unit);
        round_up(unit, UNIT_STEP).min(self.max_unit()).max(self.ttls()[0]) * count
    }

    /// Returns the unit for a fast store on a quiet machine.
    fn preferred_unit(&self) -> Duration {
        self.unit.unwrap_or(self.during.pace.unit())
    }

    /// Returns the longest unit for which the provider supports every TTL that the cases use.
    pub(crate) fn max_unit(&self) -> Duration {
        let max = self.ttls()[1] / LONG_TTL_UNITS;
        max - Duration::from_nanos(u64::from(max.subsec_nanos() % 1_000_000))
    }

    /// Skips the case and returns `true` if a lease with this TTL could expire before it is
    /// granted, as it can while the nodes of a slow quorum are still agreeing on it.
    pub(crate) fn is_too_slow_for(&self, ttl: Duration) -> bool {
        let is_too_slow = !self.is_exact() && self.units(1) >= ttl * 1000;
        if is_too_slow {
            self.skip(
                SkipKind::Slow,
                "the subject's time unit is over a thousand times the TTL under test",
            );
        }
        is_too_slow
    }

    /// Skips the case and returns `true` if a tombstone could expire within some fifty round trips.
    pub(crate) fn is_too_slow_for_tombstones(&self) -> bool {
        let is_too_slow = self.latency() * 80 > Release::TOMBSTONE;
        if is_too_slow {
            self.skip(SkipKind::Slow, "a tombstone could expire before the case checks it");
        }
        is_too_slow
    }

    /// Returns a TTL that outlasts any case.
    pub(crate) fn long(&self) -> Duration {
        self.units(LONG_TTL_UNITS).min(self.ttls()[1])
    }

    /// Returns a TTL that expires quickly: a tenth of a unit, or the provider's minimum if that is
    /// longer.
    pub(crate) fn short(&self) -> Duration {
        (self.units(1) / 10).max(self.ttls()[0])
    }

    /// Returns the provider's minimum and maximum TTL.
    pub(crate) fn ttls(&self) -> [Duration; 2] {
        let ttls = self.provider.info().ttls();
        [ttls.start().as_duration(), ttls.end().as_duration()]
    }

    /// Returns the longest remaining time that a store may report for a lease with this TTL.
    ///
    /// A TTL is rounded up to whole milliseconds. A store with a coarse clock rounds it up again,
    /// and rounds the reported time too.
    pub(crate) fn max_remaining(&self, ttl: Duration) -> Duration {
        round_up(ttl, Duration::from_millis(1)) + self.late + self.granularity * 2
    }

    /// Returns the shortest remaining time that a store may report this long after a grant.
    ///
    /// The store's clock may run up to one percent fast.
    pub(crate) fn min_remaining(&self, ttl: Duration, passed: Duration) -> Duration {
        (ttl - ttl / 100).saturating_sub(passed + self.granularity)
    }

    /// Returns whether a reported remaining time is possible for a lease with this TTL.
    pub(crate) fn is_at_most(&self, left: Option<Duration>, ttl: Duration) -> bool {
        left.is_none_or(|left| left <= self.max_remaining(ttl))
    }

    /// Returns the clock, and records that the outcome of the case may depend on timing.
    pub(crate) fn clock(&self) -> &Arc<dyn Clock> {
        self.during.uses_time.store(true, Ordering::Relaxed);
        &self.clock
    }

    /// Returns whether time is virtual, so that waiting costs nothing.
    pub(crate) fn is_virtual(&self) -> bool {
        self.during.pace == Pace::Paused
    }

    /// Returns whether time is exact to the millisecond, which requires virtual time and a store
    /// with no latency.
    pub(crate) fn is_exact(&self) -> bool {
        self.is_virtual() && self.latency().is_zero()
    }

    /// Returns how long after its TTL a lease may expire.
    pub(crate) fn lateness(&self) -> Duration {
        self.late + self.granularity
    }

    /// Checks that the store uses the paused clock. Otherwise a case would hang, or fail for no
    /// obvious reason.
    pub(crate) async fn check_clock(&self) {
        if !self.is_virtual() {
            return;
        }
        let start = self.clock.now();
        let step = Duration::from_secs(1);
        tokio::time::advance(step).await;
        let passed = self.clock.now().since(start);
        assert!(
            passed == step,
            "the provider's clock advanced by {passed:?} when tokio's advanced by {step:?}; \
             `Pace::Paused` needs an in-process store on a `TokioClock`, which the provider must \
             supply through `ProviderInfo::with_clock`"
        );
    }

    /// Sleeps on the provider's clock.
    #[track_caller]
    pub(crate) fn pass(&self, time: Duration) -> impl Future<Output = ()> + Send + use<> {
        let step = self.during.steps.step(Action::Pass(time));
        let sleep = self.clock().sleep(time);
        async move {
            sleep.await;
            drop(step);
        }
    }

    /// Waits until any lease already granted with this TTL has expired.
    #[track_caller]
    pub(crate) fn outlast(&self, ttl: Duration) -> impl Future<Output = ()> + Send + use<> {
        // A store's clock may run up to one percent slow.
        self.pass(ttl + ttl / 100 + self.lateness() + Duration::from_millis(5))
    }

    pub(crate) fn can_expire(&self) -> bool {
        self.hooks.expire.is_some()
    }

    /// Returns a TTL for a lease that the case will end with [`expire`](Self::expire). It leaves
    /// enough time for the preceding steps, even on a loaded machine.
    pub(crate) fn ttl_until_expire(&self) -> Duration {
        if self.can_expire() { self.long() } else { self.units(4) }
    }

    /// Expires the lease on a key, immediately if the subject has the hook and otherwise by waiting
    /// for `ttl`.
    pub(crate) async fn expire(&self, key: &LockKey, ttl: Duration) {
        match &self.hooks.expire {
            Some(expire) => expire.call(key.clone()).await,
            None => self.outlast(ttl).await,
        }
    }

    /// Returns a key that only this case uses.
    pub(crate) fn key(&self, name: &str) -> LockKey {
        LockKey::new(format!("{:016x}/{name}", self.salt)).unwrap()
    }

    /// Returns a claim on a key for a fresh owner.
    pub(crate) fn claim(&self, key: &LockKey, ttl: Duration) -> Claim {
        Claim::new(key.clone(), OwnerToken::mint().unwrap(), Ttl::new(ttl).unwrap())
    }

    /// Returns a lock for a fresh owner.
    pub(crate) fn lock(&self, key: &LockKey, ttl: Duration) -> Handle {
        self.bind(self.claim(key, ttl))
    }

    /// Returns the lock modes that the provider supports.
    pub(crate) fn modes(&self) -> Vec<Mode> {
        let permit = Mode::Permit { of: Limit::new(2).unwrap() };
        let all = [
            (true, Mode::Exclusive),
            (self.has(Capability::SharedLocks), Mode::Shared),
            (self.has(Capability::Semaphores), permit),
        ];
        all.into_iter().filter(|(has, _)| *has).map(|(_, mode)| mode).collect()
    }

    /// Returns a lock in this mode, for a fresh owner.
    pub(crate) fn lock_in(&self, mode: Mode, key: &LockKey, ttl: Duration) -> Handle {
        self.bind(self.claim(key, ttl).with_mode(mode))
    }

    /// Returns a shared lock for a fresh owner.
    pub(crate) fn reader(&self, key: &LockKey, ttl: Duration) -> Handle {
        self.bind(self.claim(key, ttl).with_mode(Mode::Shared))
    }

    /// Returns a lock for one of `of` permits, for a fresh owner.
    pub(crate) fn permit(&self, key: &LockKey, of: u32, ttl: Duration) -> Handle {
        let of = Limit::new(of).unwrap();
        self.bind(self.claim(key, ttl).with_mode(Mode::Permit { of }))
    }

    /// Returns the lock for a claim.
    pub(crate) fn bind(&self, claim: Claim) -> Handle {
        let (provider, other) = self.next_providers();
        Handle::new([provider, other], &self.during.steps, claim)
    }

    /// Returns the lock for a claim from the given provider.
    pub(crate) fn bind_at(&self, provider: &Arc<dyn LockProvider>, claim: Claim) -> Handle {
        Handle::new([provider, provider], &self.during.steps, claim)
    }

    /// Returns the value of a key.
    pub(crate) fn slot(&self, key: &LockKey) -> Slot {
        // The monitor does not see these requests, and so cannot rule out a timeout.
        self.during.uses_time.store(true, Ordering::Relaxed);
        Slot::new(self.next_providers().into(), &self.during.steps, key)
    }

    /// Returns the value of a key in the given provider.
    pub(crate) fn slot_at(&self, provider: &Arc<dyn LockProvider>, key: &LockKey) -> Slot {
        Slot::new([provider, provider], &self.during.steps, key)
    }

    /// Returns the provider for the next lock, followed by the other provider.
    ///
    /// They do not strictly alternate, because a case that creates two locks per owner would then
    /// use the same provider for every lock on a key.
    fn next_providers(&self) -> (&Arc<dyn LockProvider>, &Arc<dyn LockProvider>) {
        let other = self.another.as_ref().filter(|_| self.during.across);
        let other = other.unwrap_or(&self.provider);
        match self.during.made.fetch_add(1, Ordering::Relaxed).count_ones() % 2 {
            0 => (&self.provider, other),
            _ => (other, &self.provider),
        }
    }

    pub(crate) fn client(&self) -> LockClient {
        self.client_builder().build().unwrap()
    }

    /// Returns a client builder with timeouts scaled to the unit.
    pub(crate) fn client_builder(&self) -> ClientBuilder {
        self.configured(LockClient::builder(Arc::clone(self.next_providers().0)))
    }

    /// Returns a client and a handle for injecting faults into its requests.
    pub(crate) fn faulty_client(&self) -> (LockClient, Faults) {
        let (builder, faults) = self.faulty_builder();
        (builder.build().unwrap(), faults)
    }

    pub(crate) fn faulty_builder(&self) -> (ClientBuilder, Faults) {
        let faults = Faults::new();
        let provider = Resending::new(Arc::clone(self.next_providers().0), self.resends());
        let faulty: Faulty<_> = faults.around(provider);
        (self.configured(LockClient::builder(faulty)), faults)
    }

    /// Scales the timeouts to the unit. In real time with the default unit, the request and
    /// unavailability timeouts match a default client's.
    pub(crate) fn configured(&self, builder: ClientBuilder) -> ClientBuilder {
        self.during.uses_time.store(true, Ordering::Relaxed);
        let builder = builder.ttl(self.long()).wait_at_most(self.units(20));
        if self.is_exact() {
            return builder;
        }
        // A request must time out well before the tombstone from its undo expires.
        let request = self.units(4).min(Release::TOMBSTONE / 4);
        builder
            .request_timeout(request.max(LockClient::DEFAULT_REQUEST_TIMEOUT))
            .unavailable_after(self.units(10).max(LockClient::DEFAULT_UNAVAILABLE_AFTER))
    }
}

fn round_up(time: Duration, step: Duration) -> Duration {
    let rest = time.as_nanos() % step.as_nanos();
    let rest = Duration::from_nanos(u64::try_from(rest).unwrap_or_default());
    if rest.is_zero() { time } else { time - rest + step }
}
