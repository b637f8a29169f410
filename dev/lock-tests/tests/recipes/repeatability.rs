//! Random programs on the memory store, which must leave the same trace whenever they run.
//!
//! A trace has everything that a test could observe: when each task reached each of its steps, and
//! every request with its time and response.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use fastrand::Rng;
use lock_core::backend::Prefixed;
use lock_core::clock::{Clock, TokioClock};
use lock_core::registry::ProviderRegistry;
use lock_core::{Acquire, Backoff, Error, Fairness, LockClient, Result, RetryStrategy};
use lock_memory::{Fault, Faults, ManualClock, MemoryProvider, Verb};
use lock_recipes::{Election, Job, LockSet, Occurrence, Once, Schedule};

const PROGRAMS: u64 = 300;
const REPLICAS: usize = 3;
const KEYS: [&str; 2] = ["a", "b"];
const TTL: Duration = Duration::from_secs(6);
const LENGTH: Duration = Duration::from_secs(30);

/// Covers D1.
#[test]
#[allow(clippy::print_stdout, reason = "the digests let you compare processes")]
fn random_programs_leave_the_same_trace_twice() {
    for seed in 0..PROGRAMS {
        let first = trace(seed);
        let second = trace(seed);
        for (one, other) in first.iter().zip(&second) {
            assert_eq!(one, other, "the runs of program {seed} diverge");
        }
        assert_eq!(first.len(), second.len(), "program {seed}");
        assert!(first.len() > 2, "program {seed} did nothing: {first:?}");

        let mut digest = DefaultHasher::new();
        first.hash(&mut digest);
        println!("program {seed}: {} lines, digest {:016x}", first.len(), digest.finish());
    }
}

/// Covers D1.
#[test]
fn programs_leave_the_thread_generator_alone() {
    fastrand::seed(7);
    (0..PROGRAMS / 10).map(trace).for_each(drop);
    assert_eq!(fastrand::get_seed(), 7);
}

/// Returns the times of the attempts of a new client that waits for a held key.
async fn attempts(store: &MemoryProvider, retry: Backoff) -> Vec<Duration> {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(store.clone()));
    store.take_over("held").unwrap();

    let began = locks.clock().now();
    let error = locks.lock("held").retry(retry.max_retries(5)).acquire().await.unwrap_err();
    assert!(error.is_held_by_another(), "{error}");
    let attempts = faults.calls().into_iter().filter(|call| call.verb == Verb::TryAcquire);
    attempts.map(|call| call.at.since(began)).collect()
}

/// Covers D1.
#[tokio::test(start_paused = true)]
async fn clients_of_one_store_differ_unless_their_backoff_has_a_seed() {
    let store = MemoryProvider::new();
    let backoff = || Backoff::fixed(Duration::from_secs(1)).full_jitter();
    assert_ne!(attempts(&store, backoff()).await, attempts(&store, backoff()).await);
    let seeded = || backoff().seed(1);
    assert_eq!(attempts(&store, seeded()).await, attempts(&store, seeded()).await);
}

/// Covers D1, E4.
#[tokio::test(start_paused = true)]
async fn owner_tokens_do_not_repeat() {
    let first_token = async || {
        let locks = LockClient::new(MemoryProvider::new());
        locks.lock("key").acquire().await.unwrap().detach().await
    };
    assert_ne!(first_token().await, first_token().await);
}

/// Generates a program from the seed, and runs it on a new runtime.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn trace(seed: u64) -> Vec<String> {
    let mut rng = Rng::with_seed(seed);
    let manual_clock = ManualClock::new();
    let date = SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_761_600);
    let setup = [Setup::Paused, Setup::Prefixed, Setup::Url, Setup::Manual][rng.usize(..4)];
    let store = match setup {
        Setup::Manual => MemoryProvider::builder().clock(manual_clock.clone()).build(),
        _ => MemoryProvider::builder().clock(TokioClock::starting_at(date)).build(),
    };

    let registry = ProviderRegistry::new().register(lock_memory::factory()).unwrap();
    let log = Arc::default();
    let mut replicas = Vec::new();
    for number in 0..REPLICAS {
        let faults = Faults::new();
        let locks = match setup {
            Setup::Paused | Setup::Manual => LockClient::new(faults.around(store.clone())),
            Setup::Prefixed => {
                LockClient::new(Prefixed::new(faults.around(store.clone()), "app:").unwrap())
            }
            Setup::Url => registry.connect("memory://shared").await.unwrap(),
        };
        replicas.push(Replica { number, locks, faults, log: Arc::clone(&log) });
    }

    // The tasks of a program mostly do the same, so that they contend.
    let mut task = Task::random(&mut rng, setup);
    for _ in 0..rng.u32(2..7) {
        let replica = replicas[rng.usize(..REPLICAS)].clone();
        tokio::spawn(replica.repeat(task, rng.fork()));
        if rng.u32(..3) == 0 {
            task = Task::random(&mut rng, setup);
        }
    }
    for _ in 0..rng.u32(..6) {
        let replica = replicas[rng.usize(..REPLICAS)].clone();
        tokio::spawn(replica.disturb(store.clone(), rng.fork()));
    }
    match setup {
        Setup::Manual => manual_clock.advance(LENGTH).await,
        _ => tokio::time::sleep(LENGTH).await,
    }

    let mut trace: Vec<String> = log.lock().unwrap().clone();
    trace.extend(replicas.iter().flat_map(Replica::requests));
    trace
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Setup {
    Paused,
    Prefixed,
    /// The clients come from the registry, so they have no faults, and today's date.
    Url,
    Manual,
}

#[derive(Clone, Copy, Debug)]
enum Task {
    /// Takes turns without a pause, which makes a client leave gaps for other lock libraries.
    Busy,
    Exclusive,
    Read,
    Permit,
    UntilFree,
    Value,
    Ticket,
    Set,
    Permits,
    Election,
    Once,
    Response,
    Job,
    Serve,
}

impl Task {
    fn random(rng: &mut Rng, setup: Setup) -> Self {
        let mut all = vec![
            Self::Busy,
            Self::Exclusive,
            Self::Read,
            Self::Permit,
            Self::UntilFree,
            Self::Value,
            Self::Ticket,
            Self::Set,
            Self::Permits,
            Self::Election,
            Self::Once,
            Self::Response,
            Self::Job,
        ];
        if setup != Setup::Url {
            all.push(Self::Serve);
        }
        all[rng.usize(..all.len())]
    }
}

#[derive(Clone)]
struct Replica {
    number: usize,
    locks: LockClient,
    faults: Faults,
    log: Arc<Mutex<Vec<String>>>,
}

impl Replica {
    fn note(&self, what: String) {
        let now = self.locks.clock().now().since_start();
        self.log.lock().unwrap().push(format!("{now:?}, replica {}: {what}", self.number));
    }

    async fn sleep(&self, millis: u64) {
        self.locks.clock().sleep(Duration::from_millis(millis)).await;
    }

    /// Describes the requests so far. Responses that have an owner's fingerprint or a value's
    /// version are left out, because those are random.
    fn requests(&self) -> Vec<String> {
        let describe = |mut call: lock_memory::Call| {
            if matches!(call.verb, Verb::Inspect | Verb::ReadValue | Verb::WriteValue) {
                call.answer = None;
            }
            format!("replica {}: {call:?}", self.number)
        };
        self.faults.calls().into_iter().map(describe).collect()
    }

    /// Injects one fault at a random time.
    async fn disturb(self, store: MemoryProvider, mut rng: Rng) {
        self.sleep(rng.u64(..20_000)).await;
        let verbs = [Verb::TryAcquire, Verb::Renew, Verb::Release, Verb::HandOver];
        let verb = verbs[rng.usize(..verbs.len())];
        let delay = Duration::from_millis(rng.u64(..4_000));
        match rng.u32(..6) {
            0 => self.faults.next(verb, rng.usize(1..4), Fault::unavailable()),
            1 => self.faults.next(verb, 1, Fault::LoseAnswer),
            2 => self.faults.next(verb, 1, Fault::DelayAnswer(delay)),
            3 => self.faults.next(verb, 1, Fault::Late(delay)),
            4 => ["a", "b", "app:a", "job", "leader"].iter().for_each(|key| store.expire_now(key)),
            _ => {
                self.faults.set_down(true);
                self.sleep(rng.u64(..12_000)).await;
                self.faults.set_down(false);
            }
        }
    }

    async fn repeat(self, task: Task, mut rng: Rng) {
        loop {
            self.note(format!("{task:?} begins"));
            let result = self.perform(task, &mut rng).await.map_err(|error| error.kind());
            self.note(format!("{task:?} ends with {result:?}"));
            if result.is_err() || !matches!(task, Task::Busy) {
                self.sleep(rng.u64(1..3_000)).await;
            }
        }
    }

    async fn perform(&self, task: Task, rng: &mut Rng) -> Result<()> {
        let locks = &self.locks;
        let key = KEYS[rng.usize(..KEYS.len())];
        let name = rng.u32(..8).to_string();
        let millis = if matches!(task, Task::Busy) { 300 } else { rng.u64(..8_000) };
        let replica = self.clone();
        let work = move || {
            let replica = replica.clone();
            async move {
                replica.note(format!("{task:?} works"));
                replica.sleep(millis).await;
                Ok::<_, Error>(())
            }
        };

        match task {
            Task::Busy => locks.lock("a").run(|_| work()).await?,
            Task::Exclusive => vary(locks.lock(key), rng).run(|_| work()).await?,
            Task::Read => vary(locks.lock(key).shared(), rng).run(|_| work()).await?,
            Task::Permit => vary(locks.semaphore(key, 2), rng).run(|_| work()).await?,
            Task::UntilFree => vary(locks.lock(key), rng).until_free().await,
            Task::Value => {
                let guard = vary(locks.lock(key), rng).acquire().await?;
                let seen = guard.value().await?;
                work().await?;
                guard.set_value(&seen, name, LENGTH).await.map(drop)
            }
            Task::Ticket => {
                let guard = vary(locks.lock(key), rng).acquire().await?;
                let Ok(ticket) = guard.pass_on().await else { return Ok(()) };
                locks.redeem(&ticket).await?.run(|_| work()).await?
            }
            Task::Set => {
                LockSet::new(locks, KEYS).each(|lock| lock.ttl(TTL)).run(|_| work()).await?
            }
            Task::Permits => LockSet::permits(locks, key, 3, 2).run(|_| work()).await?,
            Task::Election => {
                let candidate = Election::new(locks, "leader").ttl(TTL).candidate(name)?;
                candidate.run(|_| work()).await?.unwrap_or(Ok(()))
            }
            Task::Once => Once::new(locks, "once", LENGTH)?.run(name, |_| work()).await.map(drop),
            Task::Response => {
                let responses = Once::new(locks, "once", LENGTH)?.with_responses().await?;
                let respond = move |_| async move { work().await.map(|()| Vec::new()) };
                responses.request(name).unscoped().run(respond).await.map(drop)
            }
            Task::Job => {
                let job = Job::builder(locks, "job").ttl(TTL).wait_at_most(LENGTH).build()?;
                job.run(Occurrence::named(name), |_| work()).await.map(drop)
            }
            Task::Serve => {
                let job = Job::builder(locks, "served").ttl(TTL).build()?;
                job.serve(Schedule::every(Duration::from_secs(5)), |_| work()).await
            }
        }
    }
}

/// Chooses the options of an acquisition.
fn vary(lock: Acquire, rng: &mut Rng) -> Acquire {
    let fairness = [Fairness::Turns, Fairness::Fifo, Fairness::Race][rng.usize(..3)];
    let lock = lock.ttl(TTL).fairness(fairness).wait_at_most(Duration::from_secs(rng.u64(..10)));
    let backoff = Backoff::decorrelated(Duration::from_millis(50), Duration::from_secs(2));
    match rng.u32(..3) {
        0 => lock,
        1 => lock.retry(backoff),
        // This strategy starts its backoffs only while the acquisition is already waiting.
        _ => lock.retry(Backoff::from_fn(move || {
            let backoff = backoff.clone().max_retries(2);
            std::iter::repeat_with(move || backoff.delays()).flatten()
        })),
    }
}
