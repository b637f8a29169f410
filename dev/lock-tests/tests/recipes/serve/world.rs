//! A store, and replicas that can crash, lose their connection or have the wrong time.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use lock_core::backend::{Claim, ProviderInfo, Ttl, ValueWrite};
use lock_core::clock::{Clock, Moment, Sleep, TokioClock};
use lock_core::observe::{Event, EventKind, Observer, RecipeEvent};
use lock_core::{
    CancellationToken, Error, ErrorKind, FencedValue, FencingToken, Lock, LockClient, LockKey,
    LockProvider, ValueVersion, forward,
};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_recipes::{Job, JobBuilder, JobRun, JobStatus, Schedule};
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const HOUR: Duration = Duration::from_hours(1);
pub(crate) const DAY: Duration = Duration::from_hours(24);
pub(crate) const GRACE: Duration = Duration::from_secs(20);

type Work = Box<dyn FnMut(JobRun) -> BoxFuture<'static, Result<(), &'static str>> + Send>;

/// Returns the time since midnight UTC on 1 January 2027 as a date.
pub(crate) fn date(time: Duration) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_761_600) + time
}

#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) store: MemoryProvider,
    /// How the store describes itself to the replicas.
    info: ProviderInfo,
    clock: TokioClock,
    /// The scheduled hour and the starting time of each attempt made by `Replica::hourly`.
    starts: Arc<Mutex<Vec<(u64, Duration)>>>,
}

impl World {
    /// Creates a world at 00:30.
    pub(crate) fn new() -> Self {
        Self::starting_at(30 * MINUTE)
    }

    pub(crate) fn starting_at(time: Duration) -> Self {
        let clock = TokioClock::starting_at(date(time));
        let store = MemoryProvider::builder().clock(clock).build();
        Self { info: store.info().clone(), store, clock, starts: Arc::default() }
    }

    /// Gives the replicas other jitter than the memory store's own.
    pub(crate) fn with_jitter_seed(mut self, seed: u64) -> Self {
        self.info = self.info.with_jitter_seed(seed);
        self
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.wall_time().duration_since(date(Duration::ZERO)).unwrap()
    }

    pub(crate) async fn until(&self, time: Duration) {
        sleep(time.saturating_sub(self.now())).await;
    }

    pub(crate) fn locks(&self) -> LockClient {
        LockClient::new(self.store.clone())
    }

    pub(crate) fn job(&self) -> Job {
        Job::builder(&self.locks(), "job").build().unwrap()
    }

    pub(crate) async fn status(&self) -> JobStatus {
        self.job().status().await.unwrap().unwrap()
    }

    /// Returns the numbers of occurrences that succeeded, failed and were missed.
    pub(crate) async fn counts(&self) -> [u64; 3] {
        let status = self.status().await;
        [status.succeeded, status.failed, status.missed]
    }

    pub(crate) fn starts(&self) -> Vec<(u64, Duration)> {
        self.starts.lock().unwrap().clone()
    }

    /// Returns the scheduled hour of each attempt so far.
    pub(crate) fn hours(&self) -> Vec<u64> {
        self.starts().into_iter().map(|(hour, _)| hour).collect()
    }

    pub(crate) fn replica(&self) -> Replica {
        self.replica_with(Some(Arc::default()))
    }

    /// Creates a replica that records its events, if it is given a place for them.
    pub(crate) fn replica_with(&self, events: Option<Arc<Events>>) -> Replica {
        let faults = Faults::new();
        let skew = Arc::<AtomicI64>::default();
        let clock = Skewed(self.clock, Arc::clone(&skew));
        let store = Reseeded { store: self.store.clone(), info: self.info.clone() };
        let client = LockClient::builder(faults.around(store)).clock(clock);
        let client = events.iter().cloned().fold(client, |client, one| client.observer(one));
        Replica {
            locks: client.build().unwrap(),
            world: self.clone(),
            faults,
            skew,
            events: events.unwrap_or_default(),
            shutdown: CancellationToken::new(),
            tasks: Arc::default(),
        }
    }
}

#[derive(Debug)]
struct Reseeded {
    store: MemoryProvider,
    info: ProviderInfo,
}

impl LockProvider for Reseeded {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.store.lock(claim)
    }

    forward!(|this| this.store => Inspect, List, Revoke, Values, Examine, RenewBatch, Batch);
}

#[derive(Debug)]
struct Skewed(TokioClock, Arc<AtomicI64>);

impl Clock for Skewed {
    fn now(&self) -> Moment {
        self.0.now()
    }

    fn sleep_until(&self, moment: Moment) -> Sleep {
        self.0.sleep_until(moment)
    }

    fn wall_time(&self) -> SystemTime {
        let now = self.0.wall_time();
        let skew = self.1.load(Relaxed);
        let by = Duration::from_secs(skew.unsigned_abs());
        if skew < 0 { now - by } else { now + by }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Events {
    names: Mutex<Vec<String>>,
    gauges: Mutex<Gauges>,
}

/// The state that a replica has last reported.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Gauges {
    pub(crate) is_paused: bool,
    pub(crate) deadline: Option<SystemTime>,
}

impl Observer for Events {
    fn on_event(&self, event: &Event) {
        let mut gauges = self.gauges.lock().unwrap();
        self.names.lock().unwrap().push(match event.kind() {
            EventKind::Recipe(RecipeEvent::JobState { deadline, .. }) => {
                gauges.deadline = *deadline;
                return;
            }
            EventKind::Recipe(RecipeEvent::JobPause { is_paused, .. }) => {
                gauges.is_paused = *is_paused;
                return;
            }
            EventKind::Recipe(RecipeEvent::JobRun { outcome, .. }) => outcome.name().into(),
            EventKind::Recipe(RecipeEvent::JobMissed { count }) => format!("missed {count}"),
            EventKind::Recipe(RecipeEvent::Retrying(error)) => format!("retrying: {error}"),
            EventKind::Recipe(RecipeEvent::Election(role)) => role.name().into(),
            _ => return,
        });
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) locks: LockClient,
    pub(crate) faults: Faults,
    pub(crate) shutdown: CancellationToken,
    world: World,
    /// How many seconds the wall clock is ahead.
    skew: Arc<AtomicI64>,
    events: Arc<Events>,
    tasks: Arc<Mutex<Vec<JoinHandle<lock_core::Result<()>>>>>,
}

impl Replica {
    pub(crate) fn builder(&self, name: &str) -> JobBuilder {
        Job::builder(&self.locks, name).cancelled_by(self.shutdown.clone(), GRACE)
    }

    pub(crate) fn serve<F>(
        &self,
        job: JobBuilder,
        schedule: Schedule,
        mut work: impl FnMut(JobRun) -> F + Send + 'static,
    ) where
        F: Future<Output = Result<(), &'static str>> + Send + 'static,
    {
        self.serve_boxed(job, schedule, Box::new(move |run| Box::pin(work(run))));
    }

    /// Takes a single closure type, so that `Job::serve` is not compiled again for every test.
    fn serve_boxed(&self, job: JobBuilder, schedule: Schedule, work: Work) {
        let job = job.build().unwrap();
        let task = tokio::spawn(async move { job.serve(schedule, work).await });
        self.tasks.lock().unwrap().push(task);
    }

    /// Serves the job `job` hourly, and notes each attempt in the world.
    pub(crate) fn hourly<F>(
        self,
        settings: impl FnOnce(JobBuilder) -> JobBuilder,
        work: impl Fn(JobRun, Self) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), &'static str>> + Send + 'static,
    {
        let this = self.clone();
        self.serve(settings(self.builder("job")), Schedule::every(HOUR), move |run| {
            let hour = run.scheduled().duration_since(date(Duration::ZERO)).unwrap().as_secs();
            this.world.starts.lock().unwrap().push((hour / 3600, this.world.now()));
            work(run, this.clone())
        });
        self
    }

    /// Serves an hourly job with the default settings, which succeeds after a while.
    pub(crate) fn working_for(self, time: Duration) -> Self {
        self.hourly(|job| job, move |_, _| succeed_after(time))
    }

    /// Shuts down gracefully.
    pub(crate) async fn stop(&self) {
        self.shutdown.cancel();
        let tasks = std::mem::take(&mut *self.tasks.lock().unwrap());
        for task in tasks {
            tokio::time::timeout(GRACE + 15 * SECOND, task).await.unwrap().unwrap().unwrap();
        }
    }

    pub(crate) fn crash(&self) {
        self.disconnect();
        self.tasks.lock().unwrap().drain(..).for_each(|task| task.abort());
        self.shutdown.cancel(); // ends its background tasks
    }

    pub(crate) fn disconnect(&self) {
        self.fail_with(ErrorKind::Unavailable);
    }

    pub(crate) fn fail_with(&self, kind: ErrorKind) {
        use Verb::{Inspect, ReadValue, Release, Renew, TryAcquire, WriteValue};
        self.faults.clear();
        for verb in [TryAcquire, Renew, Release, Inspect, ReadValue, WriteValue] {
            self.faults.always(verb, Fault::Fail(Error::new(kind, "injected")));
        }
    }

    pub(crate) fn set_skew(&self, seconds: i64) {
        self.skew.store(seconds, Relaxed);
    }

    /// Returns the recipe events so far, except for the job's state.
    pub(crate) async fn events(&self) -> Vec<String> {
        // Paused time would run ahead while this waits for the observer's thread.
        let locks = self.locks.clone();
        let runtime = tokio::runtime::Handle::current();
        tokio::task::spawn_blocking(move || runtime.block_on(locks.flush())).await.unwrap();
        self.events.names.lock().unwrap().clone()
    }

    pub(crate) async fn gauges(&self) -> Gauges {
        self.events().await;
        *self.events.gauges.lock().unwrap()
    }
}

pub(crate) async fn succeed_after(time: Duration) -> Result<(), &'static str> {
    sleep(time).await;
    Ok(())
}

/// Overwrites the job's value behind the replicas' backs.
pub(crate) async fn overwrite(world: &World, token: u64, text: &str, ttl: Ttl) {
    overwrite_key(world, "job", token, text, ttl).await;
}

pub(crate) async fn overwrite_key(world: &World, key: &str, token: u64, text: &str, ttl: Ttl) {
    let key = LockKey::new(key).unwrap();
    let values = world.store.as_values().unwrap();
    let expected = values.read_value(&key).await.unwrap().version();
    let new = FencedValue::new(ValueVersion::new(FencingToken::new(token).unwrap(), 1), text);
    assert_eq!(values.swap_value(&key, expected, &new, ttl).await.unwrap(), ValueWrite::Written);
}

pub(crate) async fn stored(world: &World) -> Value {
    stored_key(world, "job").await
}

pub(crate) async fn stored_key(world: &World, key: &str) -> Value {
    serde_json::from_slice(world.locks().value(key).await.unwrap().bytes().unwrap()).unwrap()
}

pub(crate) async fn fail(_: JobRun, _: Replica) -> Result<(), &'static str> {
    Err("no paper")
}

pub(crate) async fn crash(_: JobRun, replica: Replica) -> Result<(), &'static str> {
    replica.crash();
    std::future::pending().await
}
