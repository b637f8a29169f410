//! Records every call that a client makes to its backend.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::__private::is_partial;
use lock_core::backend::{
    Attempt, Batch, BatchOperation, BatchResponse, Claim, Effect, Grant, HandOver, Hints, Inspect,
    Mode, ProviderInfo, Queue, Release, RenewBatch, Renewal, Revoke, Subscription, Transfer, Ttl,
    ValueWrite, Values, async_trait,
};
use lock_core::{
    FencedValue, FencingToken, Lock, LockKey, LockProvider, Occupancy, Result, ValueSnapshot,
    ValueVersion, forward,
};

use crate::history::{Answer, Request, Time, Verb};
use crate::keys::Keys;
use crate::process::Process;
use crate::scenario::{Store, Target};

/// How many acquisitions and releases fill the batches that a client sends at once, but for one.
const FULL_BATCHES: usize = 96;

#[derive(Debug)]
pub(super) struct Tap {
    provider: Arc<dyn LockProvider>,
    log: Arc<Log>,
}

#[derive(Debug)]
struct Log {
    process: Process,
    max_requests: Option<usize>,
    /// Whether the store combines the attempts of a key's readers and permits, and their releases.
    shares_writes: bool,
    load: Mutex<Load>,
}

/// The calls in flight.
#[derive(Debug, Default)]
struct Load {
    calls: usize,
    parts: usize,
    /// How many of them share a write, by their key and by whether they are releases.
    sharing: BTreeMap<(String, bool), usize>,
    /// The index in the history of the crowd that they form.
    crowd: Option<usize>,
}

impl Load {
    /// Returns the number of requests, since calls that share a write are one.
    fn requests(&self) -> usize {
        self.calls - self.sharing.values().map(|count| count.saturating_sub(1)).sum::<usize>()
    }
}

/// One key's share of a call.
struct Part<'a> {
    key: &'a LockKey,
    claim: Option<&'a Claim>,
    verb: Verb,
    ttl: Duration,
}

impl<'a> Part<'a> {
    fn of(claim: &'a Claim, verb: Verb) -> Self {
        Self { key: claim.key(), claim: Some(claim), verb, ttl: claim.ttl().as_duration() }
    }

    fn keyed(key: &'a LockKey, verb: Verb) -> Self {
        Self { key, claim: None, verb, ttl: Duration::ZERO }
    }

    fn is_exclusive(&self) -> bool {
        self.claim.is_some_and(|claim| claim.mode() == Mode::Exclusive)
    }

    fn target(&self) -> Option<Target> {
        Some(match self.verb {
            Verb::Acquire if self.is_exclusive() && self.key.as_str().contains("/done/") => {
                Target::Marker
            }
            Verb::Acquire | Verb::Listen | Verb::Enqueue => Target::Acquire,
            Verb::Renew if self.ttl != self.claim?.ttl().as_duration() => Target::ChangeTtl,
            Verb::Renew => Target::Renew,
            Verb::Release => Target::Release,
            Verb::Receive => Target::HandOver,
            Verb::Inspect | Verb::Other => return None,
        })
    }
}

/// A call in flight, with the indices of its parts in the history.
struct InFlight<'a> {
    log: &'a Log,
    parts: Vec<(&'a str, usize)>,
    shared_write: Option<(String, bool)>,
}

impl InFlight<'_> {
    fn update(&self, change: impl Fn(usize, &mut Request)) {
        let mut history = self.log.process.world.history();
        for (number, (key, index)) in self.parts.iter().enumerate() {
            // A task that outlives the run finds the history gone.
            history
                .requests
                .get_mut(*key)
                .into_iter()
                .for_each(|all| change(number, &mut all[*index]));
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let now = self.log.process.world.now();
        self.update(|_, request| request.ended = now);
        self.log.change_load(|load| {
            load.calls -= 1;
            load.parts -= self.parts.len();
            if let Some(write) = &self.shared_write {
                load.sharing.entry(write.clone()).and_modify(|count| *count -= 1);
            }
        });
    }
}

impl Log {
    async fn record<T>(
        &self,
        parts: &[Part<'_>],
        call: impl Future<Output = Result<T>>,
        answer: impl Fn(&T, usize) -> Answer,
    ) -> Result<T> {
        let in_flight = self.begin(parts);
        let response = call.await;
        if matches!(parts, [Part { verb: Verb::Renew, .. }])
            && response.as_ref().is_err_and(is_partial)
        {
            self.process.world.count("partial renewal");
        }
        in_flight.update(|index, request| {
            request.answer = match &response {
                Ok(response) => answer(response, index),
                Err(error) if error.effect() == Effect::NotApplied => Answer::Refused,
                Err(_) => Answer::Unknown,
            };
        });
        response
    }

    fn begin<'a>(&'a self, parts: &[Part<'a>]) -> InFlight<'a> {
        let Process { world, id, .. } = &self.process;
        world.count("calls to a backend");
        let receiver = parts.last().filter(|part| part.verb == Verb::Receive);
        for target in parts.first().into_iter().chain(receiver).filter_map(Part::target) {
            world.aim_at(*id, Some(target));
        }
        let shared_write = match parts {
            [
                part @ Part {
                    verb: Verb::Acquire | Verb::Listen | Verb::Enqueue | Verb::Release,
                    ..
                },
            ] if self.shares_writes && !part.is_exclusive() => {
                Some((part.key.to_string(), part.verb == Verb::Release))
            }
            _ => None,
        };
        self.change_load(|load| {
            load.calls += 1;
            load.parts += parts.len();
            if let Some(write) = &shared_write {
                *load.sharing.entry(write.clone()).or_default() += 1;
            }
        });
        let mut history = world.history();
        let number = history.tally["calls to a backend"];
        if parts.len() > 1 {
            let keys = Keys::of_all(parts.iter().map(|part| part.key.as_str()));
            history.batches.push((*id, keys, world.now()));
        }
        let add = |part: &Part<'a>| {
            let all = history.requests.entry(part.key.to_string()).or_default();
            all.push(Request {
                number,
                process: *id,
                verb: part.verb,
                owner: part.claim.map(|claim| claim.owner_token().fingerprint()),
                is_exclusive: part.is_exclusive(),
                ttl: part.ttl,
                began: world.now(),
                ended: Time::MAX,
                answer: Answer::Unknown,
            });
            (part.key.as_str(), all.len() - 1)
        };
        InFlight { log: self, parts: parts.iter().map(add).collect(), shared_write }
    }

    fn change_load(&self, change: impl FnOnce(&mut Load)) {
        let Process { world, id, .. } = &self.process;
        let mut load = self.load.lock().unwrap();
        change(&mut load);
        let Some(max) = self.max_requests else { return };
        let mut history = world.history();
        if load.requests() > max && !self.process.is_dead() {
            history.excesses.push((*id, world.now()));
        }
        // Retries may use this many slots, and attempts one more.
        let is_crowded = load.calls + 1 >= max - max.div_ceil(5) || load.parts >= FULL_BATCHES;
        if is_crowded && load.crowd.is_none() {
            load.crowd = Some(history.crowds.len());
            history.crowds.push((*id, world.now()..=Time::MAX));
        } else if let Some(index) = load.crowd.take_if(|_| !is_crowded)
            && let Some((_, period)) = history.crowds.get_mut(index)
        {
            *period = *period.start()..=world.now();
        }
    }
}

fn yes_if(condition: bool) -> Answer {
    if condition { Answer::Yes } else { Answer::No }
}

impl Tap {
    pub(super) fn new(process: &Process, provider: Arc<dyn LockProvider>) -> Self {
        let max_requests = provider.info().max_requests();
        let store = &process.world.scenario.setup.store;
        let shares_writes = matches!(store, Store::Register(_));
        let log =
            Log { process: process.clone(), max_requests, shares_writes, load: Mutex::default() };
        Self { provider, log: Arc::new(log) }
    }
}

impl LockProvider for Tap {
    fn info(&self) -> &ProviderInfo {
        self.provider.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        let lock = self.provider.lock(claim.clone());
        Arc::new(TappedLock { lock, claim, log: Arc::clone(&self.log) })
    }

    forward!(|this| this.provider => intercept Inspect, Revoke, Values, RenewBatch, Batch);
}

#[async_trait]
impl Inspect for Tap {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        let call = self.provider.as_inspect().unwrap().inspect(key);
        let answer = |found: &Occupancy, _| yes_if(found.holder().is_some());
        self.log.record(&[Part::keyed(key, Verb::Inspect)], call, answer).await
    }
}

#[async_trait]
impl Revoke for Tap {
    async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
        let call = self.provider.as_revoke().unwrap().revoke(key, fencing);
        self.log.record(&[Part::keyed(key, Verb::Other)], call, |_, _| Answer::Yes).await
    }
}

#[async_trait]
impl Values for Tap {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        let call = self.provider.as_values().unwrap().read_value(key);
        self.log.record(&[Part::keyed(key, Verb::Other)], call, |_, _| Answer::Yes).await
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<ValueWrite> {
        self.log.process.world.aim_at(self.log.process.id, Some(Target::Write));
        let call = self.provider.as_values().unwrap().swap_value(key, expected, new, ttl);
        self.log.record(&[Part::keyed(key, Verb::Other)], call, |_, _| Answer::Yes).await
    }
}

#[async_trait]
impl RenewBatch for Tap {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        let parts: Vec<_> = claims.iter().map(|claim| Part::of(claim, Verb::Renew)).collect();
        let call = self.provider.as_renew_batch().unwrap().renew_batch(claims);
        self.log
            .record(&parts, call, |all, index| all[index].map_or(Answer::Skipped, |_| Answer::Yes))
            .await
    }
}

#[async_trait]
impl Batch for Tap {
    async fn apply_batch(&self, batch: &[BatchOperation]) -> Result<Vec<Option<BatchResponse>>> {
        let parts = batch.iter().map(|operation| match operation {
            BatchOperation::Acquire(claim) => Part::of(claim, Verb::Acquire),
            BatchOperation::Release(claim) => Part::of(claim, Verb::Release),
        });
        let parts: Vec<_> = parts.collect();
        let call = self.provider.as_batch().unwrap().apply_batch(batch);
        let answer = |one: BatchResponse| yes_if(!matches!(one, BatchResponse::Held(_)));
        self.log.record(&parts, call, |all, index| all[index].map_or(Answer::Skipped, answer)).await
    }
}

#[derive(Debug)]
struct TappedLock {
    lock: Arc<dyn Lock>,
    claim: Claim,
    log: Arc<Log>,
}

impl TappedLock {
    async fn attempt(
        &self,
        verb: Verb,
        call: impl Future<Output = Result<Attempt>>,
    ) -> Result<Attempt> {
        let answer = |attempt: &Attempt, _| match attempt {
            Attempt::Granted(_) => Answer::Yes,
            Attempt::Held(_) => Answer::No,
            Attempt::Undone => Answer::Refused,
        };
        self.log.record(&[Part::of(&self.claim, verb)], call, answer).await
    }
}

#[async_trait]
impl Lock for TappedLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.attempt(Verb::Acquire, self.lock.try_acquire()).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        let part = Part { ttl: ttl.as_duration(), ..Part::of(&self.claim, Verb::Renew) };
        self.log.record(&[part], self.lock.renew(ttl), |one, _| yes_if(*one != Renewal::Lost)).await
    }

    async fn release(&self) -> Result<Release> {
        let part = Part::of(&self.claim, Verb::Release);
        self.log
            .record(&[part], self.lock.release(), |one, _| yes_if(*one != Release::NotHeld))
            .await
    }

    fn has_met_rival(&self) -> bool {
        self.lock.has_met_rival()
    }

    forward!(|this| this.lock => intercept Hints, Queue, HandOver);
}

#[async_trait]
impl Hints for TappedLock {
    /// A subscription takes no request slot, so it is not recorded.
    async fn subscribe(&self) -> Result<Subscription> {
        self.lock.as_hints().unwrap().subscribe().await
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        self.attempt(Verb::Listen, self.lock.as_hints().unwrap().try_acquire_or_listen()).await
    }
}

#[async_trait]
impl Queue for TappedLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        self.attempt(Verb::Enqueue, self.lock.as_queue().unwrap().try_acquire_or_enqueue()).await
    }
}

#[async_trait]
impl HandOver for TappedLock {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        let parts = [Part::of(&self.claim, Verb::Release), Part::of(next, Verb::Receive)];
        let answer = |transfer: &Transfer, index| match transfer {
            Transfer::Granted { .. } => Answer::Yes,
            Transfer::Refused => yes_if(index == 0),
            Transfer::NotHeld => Answer::No,
        };
        self.log.record(&parts, self.lock.as_hand_over().unwrap().hand_over(next), answer).await
    }
}
