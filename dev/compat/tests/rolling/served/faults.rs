//! Three replicas serve unreliable jobs through deployments, crashes and outages of the store.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fastrand::Rng;
use lock_harness::{Signal, redis, wait_until};

use super::journal::{Journal, Run, occurrences, overlaps, repeats};
use super::service::{PERIOD, Service};
use crate::process::peer;
use crate::store::{Kind, Store};
use crate::versions::current;

/// How long the faults go on, unless one round of them takes longer.
const LENGTH: Duration = Duration::from_secs(120);

/// The jobs of `peer serve-unreliable`, named after their `CatchUp`.
const JOBS: [&str; 2] = ["latest", "all"];

/// The default number of attempts.
const ATTEMPTS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    RollingRestart,
    /// All replicas shut down before any is started.
    Downtime,
    /// The replica that notes this word is killed.
    KillAt(&'static str),
    /// The store crashes when a replica notes this word, and restarts with its data.
    CrashAt(&'static str),
    /// The store stops responding when a replica notes this word.
    FreezeAt(&'static str),
}

const FAULTS: [Fault; 8] = [
    Fault::RollingRestart,
    Fault::Downtime,
    Fault::KillAt("start"),
    Fault::KillAt("done"),
    Fault::CrashAt("start"),
    Fault::CrashAt("done"),
    Fault::FreezeAt("start"),
    Fault::FreezeAt("done"),
];

/// The output of `peer status`.
#[derive(Debug)]
struct Status {
    succeeded: usize,
    failed: usize,
    missed: usize,
    /// The first occurrence that has not been started, in periods since 1970.
    next: usize,
    /// The occurrence that has been started but not settled.
    pending: Option<String>,
}

impl Status {
    fn read(store: &Store, job: &str) -> Option<Self> {
        let output = peer(current(), store, &["status", job]).succeeds();
        let [succeeded, failed, missed, next, pending] = *Vec::from_iter(output.split_whitespace())
        else {
            return None;
        };
        Some(Self {
            succeeded: succeeded.parse().unwrap(),
            failed: failed.parse().unwrap(),
            missed: missed.parse().unwrap(),
            next: (next.parse::<u64>().unwrap() / PERIOD).try_into().unwrap(),
            pending: (pending != "-").then(|| pending.to_owned()),
        })
    }

    /// Returns the job's first occurrence, provided that each one since has been counted once.
    fn first(&self) -> usize {
        self.next - self.succeeded - self.failed - self.missed - usize::from(self.pending.is_some())
    }
}

/// Fails if an occurrence is unaccounted for, if runs overlap while their leases hold, or if work
/// is repeated although it could be recorded. The seed determines the faults, but not their timing.
pub(crate) fn survive(kind: Kind, seed: u64) {
    let mut store = match kind {
        Kind::Redis => {
            Store::Redis(redis::Server::with(&["--appendonly", "yes", "--appendfsync", "always"]))
        }
        _ => Store::start(kind),
    };
    let mut service = Service::new();
    replenish(&mut service, &store);
    wait_until(|| JOBS.iter().all(|job| Status::read(&store, job).is_some()));
    let firsts = JOBS.map(|job| Status::read(&store, job).unwrap().first());

    let mut rng = Rng::with_seed(seed);
    let began = Instant::now();
    let mut injected = BTreeMap::new();
    let mut round = Vec::new();
    let mut down = Duration::ZERO;
    while began.elapsed() < LENGTH || injected.len() < FAULTS.len() {
        if round.is_empty() {
            round = FAULTS.to_vec();
            rng.shuffle(&mut round);
        }
        let fault = round.pop().unwrap();
        *injected.entry(fault).or_insert(0) += 1;
        down += inject(fault, &mut service, &mut store, &mut rng);
        sleep(Duration::from_millis(rng.u64(..6 * PERIOD)));
    }
    for job in JOBS {
        service.wait_for(job, "event:succeeded", 5);
    }
    service.stop_all();

    println!("{kind:?}, seed {seed}: {injected:?}");
    for (job, first) in JOBS.into_iter().zip(firsts) {
        let status = Status::read(&store, job).unwrap();
        let counts = check(&service.journal(), job, first, &status);
        let down = usize::try_from(down.as_millis() / u128::from(PERIOD)).unwrap();
        println!("{kind:?}, {job}: {counts}; down for {down}");
        // The TTL after each kill and the runs that are slow on purpose cost about a third.
        let up = (status.next - first).saturating_sub(down);
        assert!(status.missed <= down + up * 2 / 3, "{job} recovers too slowly: {counts}");
    }
}

fn replenish(service: &mut Service, store: &Store) {
    while service.names().len() < 3 {
        service.start(current(), store, "serve-unreliable");
    }
}

/// Returns for how long the store or all replicas were down.
fn inject(fault: Fault, service: &mut Service, store: &mut Store, rng: &mut Rng) -> Duration {
    // Up to twice the TTL of the jobs' locks.
    let length = Duration::from_millis(rng.u64(PERIOD..8 * PERIOD));
    let job = JOBS[rng.usize(..JOBS.len())];
    service.note(&format!("- - fault {fault:?} {job} {length:?}"));
    let mut down_since = None;
    match fault {
        Fault::RollingRestart => {
            for name in service.names() {
                service.wait_for(job, "start", 1);
                service.stop(&name);
                replenish(service, store);
            }
        }
        Fault::Downtime => {
            service.wait_for(job, "start", 1);
            down_since = Some(Instant::now());
            service.stop_all();
            // Long enough that even `CatchUp::All` has to miss occurrences.
            sleep(length + Duration::from_millis(12 * PERIOD));
        }
        Fault::KillAt(word) => {
            let name = service.wait_for(job, word, 1);
            service.kill(&name);
        }
        Fault::CrashAt(word) | Fault::FreezeAt(word) => {
            service.wait_for(job, word, 1);
            down_since = Some(Instant::now());
            outage(store, matches!(fault, Fault::CrashAt(_)), length);
        }
    }
    replenish(service, store);
    down_since.map_or(Duration::ZERO, |since| since.elapsed())
}

fn outage(store: &mut Store, crashes: bool, length: Duration) {
    match (store, crashes) {
        (Store::Redis(server), true) => {
            server.kill();
            sleep(length);
            server.start_again();
        }
        (Store::Redis(server), false) => {
            server.freeze();
            sleep(length);
            server.thaw();
        }
        (Store::Postgres(server), true) => {
            server.stop(Signal::QUIT);
            sleep(length);
            server.start_again();
        }
        (Store::Postgres(server), false) => {
            server.freeze();
            sleep(length);
            server.thaw();
        }
        // SQLite has no server. The closest thing to an outage is a writer that does not finish.
        (Store::Sqlite(dir), _) => {
            let connection = rusqlite::Connection::open(dir.path().join("locks.db")).unwrap();
            connection.busy_timeout(LENGTH).unwrap();
            connection.execute_batch("BEGIN EXCLUSIVE").unwrap();
            sleep(length);
        }
        (Store::Mysql(_), _) => panic!("the harness cannot interrupt MariaDB"),
        (Store::Etcd(_), _) => panic!("the campaigns of `lock-etcd` interrupt etcd"),
        (Store::DynamoDb(_) | Store::S3(_) | Store::Azure(_), _) => {
            panic!("an emulator's crash says nothing about the real service")
        }
    }
}

/// Compares what a job's replicas did with what they reported, and returns a summary.
fn check(journal: &Journal, job: &str, first: usize, status: &Status) -> String {
    let runs = journal.runs(job);
    let overlaps = overlaps(&runs);
    let repeats = repeats(&runs);
    assert_eq!(status.first(), first, "{job}: {status:?} does not count each occurrence once");

    let settled = |matches: fn(&Run<'_>) -> bool| {
        let is_settled = |run: &Run<'_>| status.pending.as_deref() != Some(run.occurrence);
        occurrences(&runs, |run| is_settled(run) && matches(run))
    };
    let Status { succeeded, failed, missed, .. } = *status;
    let started = settled(|_| true);
    let done = settled(|run| run.is_done()).len();
    let recorded = settled(|run| run.is_done() && !run.was_cut_off()).len();
    let summary = format!(
        "{} occurrences: {succeeded} succeeded, {failed} failed, {missed} missed; {} runs did \
         {done} of them, with {repeats} repeats after a cut-off and {overlaps} overlaps after a loss",
        succeeded + failed + missed,
        runs.len(),
    );
    // Finished work counts as failed only if it was cut off, and unfinished work never succeeds.
    assert!((recorded..=done).contains(&succeeded), "{job}: {recorded} recorded; {summary}");
    // A crash can also use up an attempt before the work has started.
    assert!(succeeded + failed >= started.len(), "{job}: started work counts as missed; {summary}");
    for occurrence in started {
        // A shutdown refunds its attempt, even if the work fails for another reason just then.
        let is_last = |run: &Run<'_>| {
            runs.iter().rfind(|last| last.replica == run.replica).is_some_and(|last| last == run)
        };
        let counted = runs.iter().filter(|run| run.occurrence == occurrence && !is_last(run));
        assert!(counted.count() <= ATTEMPTS, "{job}: {occurrence} had too many attempts");
    }

    // A replica that is killed or stopped between a write and its event takes the event with it.
    let reported_missed: usize =
        journal.find(0, job, "event:missed").map(|line| line[3].parse::<usize>().unwrap()).sum();
    let reported_failed = journal.find(0, job, "event:gave_up").count();
    assert!((1..=missed).contains(&reported_missed), "{job}: {reported_missed}; {summary}");
    // Work that finished but lost its lock can be given up, and then be recorded after all.
    let corrected = runs.iter().filter(|run| run.is_done() && run.lost).count();
    let given_up = 1..=failed + corrected;
    assert!(given_up.contains(&reported_failed), "{job}: {reported_failed}; {summary}");
    format!("{summary}; events for {reported_failed} failed and {reported_missed} missed")
}
