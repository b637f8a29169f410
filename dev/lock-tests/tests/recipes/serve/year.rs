//! Three replicas serve a nightly and an hourly job through deployments, crashes, outages and
//! wrong clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use lock_memory::{Fault, Verb};
use lock_recipes::{Job, JobRun, Schedule};
use tokio::time::sleep;

use super::world::{DAY, HOUR, MINUTE, Replica, SECOND, World, date};

/// Covers J1, J3, J5, J6.
#[tokio::test(start_paused = true)]
async fn days_around_both_clock_changes() {
    simulate(1, 84..89).await;
    simulate(2, 301..306).await;
}

/// Covers J1, J3, J5, J6.
#[tokio::test(start_paused = true)]
#[ignore = "takes minutes; `cargo xtask test nightly` runs it"]
async fn weeks_around_both_clock_changes() {
    let seed = std::env::var("LOCK_TESTKIT_SEED").map_or(2027, |seed| seed.parse().unwrap());
    simulate(seed, 76..97).await;
    simulate(seed, 293..314).await;
}

/// Returns 02:30 in Berlin on a day of 2027, worked out without a time zone database.
fn nightly(day: u32) -> Duration {
    let utc = match day {
        86 => HOUR, // 28 March has no 02:30, and 03:00 is the end of the gap
        87..=303 => 30 * MINUTE,
        _ => HOUR + 30 * MINUTE,
    };
    day * DAY + utc
}

/// What really happened to one occurrence.
#[derive(Debug, Default)]
struct History {
    /// The attempts that were not stopped by a graceful shutdown.
    attempts: u32,
    finished: u32,
    /// How often the work finished on a replica that was cut off from the store.
    finished_unrecorded: u32,
}

#[derive(Debug, Default)]
struct Ledger {
    occurrences: BTreeMap<(&'static str, Duration), History>,
    running: BTreeSet<&'static str>,
    /// Panics in the work are caught, so violations are collected instead.
    violations: Vec<String>,
    /// The replicas that cannot reach the store, by generation.
    cut_off: BTreeSet<usize>,
}

#[derive(Clone)]
struct Simulation {
    world: World,
    ledger: Arc<Mutex<Ledger>>,
}

/// Notes the end of an attempt, even if it is dropped.
struct Running(Simulation, (&'static str, Duration), JobRun, usize, Replica);

impl Drop for Running {
    fn drop(&mut self) {
        let Self(simulation, key, run, id, replica) = self;
        let mut ledger = simulation.ledger.lock().unwrap();
        ledger.running.remove(key.0);
        let is_graceful = replica.shutdown.is_cancelled()
            && run.lease().is_held()
            && !ledger.cut_off.contains(id);
        ledger.occurrences.entry(*key).or_default().attempts += u32::from(!is_graceful);
    }
}

impl Simulation {
    fn start(&self, id: usize, rng: &mut Rng) -> (usize, Replica) {
        let replica = self.world.replica_with(None);
        let jobs = [
            ("nightly", Schedule::cron("30 2 * * *", "Europe/Berlin").unwrap(), 20 * MINUTE),
            ("hourly", Schedule::every(HOUR), 4 * MINUTE),
        ];
        for (name, schedule, takes) in jobs {
            let this = self.clone();
            let own = replica.clone();
            let mut rng = rng.fork();
            replica.serve(replica.builder(name).at_most(2 * takes), schedule, move |run| {
                let scheduled = run.scheduled().duration_since(date(Duration::ZERO)).unwrap();
                let running = Running(this.clone(), (name, scheduled), run, id, own.clone());
                running.work(takes, rng.fork())
            });
        }
        (id, replica)
    }

    fn cut_off(&self, (id, replica): &(usize, Replica)) {
        self.ledger.lock().unwrap().cut_off.insert(*id);
        replica.disconnect();
    }

    fn reconnect(&self, (id, replica): &(usize, Replica)) {
        self.ledger.lock().unwrap().cut_off.remove(id);
        replica.faults.clear();
    }
}

impl Running {
    async fn work(self, takes: Duration, mut rng: Rng) -> Result<(), &'static str> {
        let Self(Simulation { world, ledger }, key, _, id, _) = &self;
        {
            let mut ledger = ledger.lock().unwrap();
            if !ledger.running.insert(key.0) {
                ledger.violations.push(format!("{key:?} overlaps with another run"));
            }
            if world.now() < key.1 {
                ledger.violations.push(format!("{key:?} started early, at {:?}", world.now()));
            }
            let history = ledger.occurrences.entry(*key).or_default();
            if history.finished > history.finished_unrecorded {
                ledger.violations.push(format!("{key:?} was repeated for no reason"));
            }
        }
        match rng.u32(..100) {
            0 => std::future::pending().await,
            1..=12 => sleep(takes.mul_f64(rng.f64())).await,
            _ => {
                sleep(takes).await;
                let mut ledger = ledger.lock().unwrap();
                let is_cut_off = ledger.cut_off.contains(id);
                let history = ledger.occurrences.entry(*key).or_default();
                history.finished += 1;
                history.finished_unrecorded += u32::from(is_cut_off);
                return Ok(());
            }
        }
        Err("bad luck")
    }
}

/// Makes one bad thing happen, and returns its name.
async fn disturb(
    simulation: &Simulation,
    replicas: &mut [(usize, Replica); 3],
    rng: &mut Rng,
) -> &'static str {
    let one = rng.usize(..3);
    let lasts = match rng.u32(..100) {
        0 => 30 * HOUR,
        1..=20 => 3 * HOUR,
        _ => 2 * MINUTE,
    };
    let lasts = lasts.mul_f64(rng.f64());
    let successor = |(id, _): &(usize, Replica), rng: &mut Rng| simulation.start(id + 3, rng);
    match rng.u32(..7) {
        0 => {
            for replica in replicas {
                let new = successor(replica, rng);
                std::mem::replace(replica, new).1.stop().await;
                sleep(MINUTE).await;
            }
            "rolling deployments"
        }
        1 => {
            for (_, replica) in &*replicas {
                replica.stop().await;
            }
            sleep(lasts).await;
            *replicas = replicas.each_ref().map(|replica| successor(replica, rng));
            "full stops"
        }
        2 => {
            // A short partition first, so that some crashes come between the work and its record.
            simulation.cut_off(&replicas[one]);
            sleep(rng.u32(..20) * SECOND).await;
            replicas[one].1.crash();
            sleep(lasts).await;
            replicas[one] = successor(&replicas[one], rng);
            "crashes"
        }
        3 => {
            replicas.iter().for_each(|replica| simulation.cut_off(replica));
            sleep(lasts).await;
            replicas.iter().for_each(|replica| simulation.reconnect(replica));
            "store outages"
        }
        4 => {
            simulation.cut_off(&replicas[one]);
            sleep(lasts).await;
            simulation.reconnect(&replicas[one]);
            "partitions"
        }
        5 => {
            replicas[one].1.faults.next(Verb::WriteValue, 3, Fault::LoseAnswer);
            "lost responses"
        }
        _ => {
            replicas[one].1.set_skew(rng.i64(-7200..=7200));
            "clock steps"
        }
    }
}

#[allow(clippy::print_stdout, reason = "the figures are part of the result")]
async fn simulate(seed: u64, days: Range<u32>) {
    let mut rng = Rng::with_seed(seed);
    let start = days.start * DAY + SECOND;
    let end = days.end * DAY + 25 * MINUTE;
    let world = World::starting_at(start).with_jitter_seed(seed);
    let simulation = Simulation { world, ledger: Arc::default() };
    let world = &simulation.world;
    let mut replicas = [0, 1, 2].map(|id| simulation.start(id, &mut rng));

    let mut disturbances = BTreeMap::<_, u32>::new();
    while world.now() + 2 * DAY < end {
        // Aim at the runs, and at their ends.
        let hour = u32::try_from(world.now().as_secs() / 3600).unwrap() + rng.u32(1..4);
        let offset = [0, 60, 225, 35 * 60, 49 * 60 + 45][rng.usize(..5)] + rng.u32(..15);
        world.until(hour * HOUR + offset * SECOND).await;
        *disturbances.entry(disturb(&simulation, &mut replicas, &mut rng).await).or_default() += 1;
        replicas.iter().for_each(|(_, replica)| replica.faults.forget_calls());
    }
    replicas.iter().for_each(|(_, replica)| replica.set_skew(0));
    world.until(end).await;
    println!("seed {seed}, days {days:?}: {disturbances:?}");

    let hours = (days.start * 24 + 1..=days.end * 24).map(|hour| hour * HOUR);
    let jobs = [("nightly", days.map(nightly).collect()), ("hourly", BTreeSet::from_iter(hours))];
    for (name, due) in jobs {
        let job = Job::builder(&world.locks(), name).build().unwrap();
        let status = job.status().await.unwrap().unwrap();
        let ledger = simulation.ledger.lock().unwrap();
        assert_eq!(ledger.violations, [""; 0], "seed {seed}");
        let mut done = 0;
        let mut repeated = 0;
        let mut unrecorded = 0;
        let mut attempted = 0;
        for ((_, time), history) in ledger.occurrences.iter().filter(|(key, _)| key.0 == name) {
            assert!(due.contains(time), "seed {seed}: {name} was not due at {time:?}");
            assert!(history.attempts <= 3, "seed {seed}: {name} at {time:?}: {history:?}");
            attempted += 1;
            done += u64::from(history.finished > 0);
            repeated += u64::from(history.finished > 1);
            unrecorded += u64::from((1..=history.finished_unrecorded).contains(&history.finished));
        }
        let succeeded = status.succeeded;
        let failed = status.failed;
        let missed = status.missed;
        println!(
            "{name}: {} due = {succeeded} succeeded + {failed} failed + {missed} missed; {done} \
             really done, {repeated} repeated after a crash or partition",
            due.len()
        );
        assert_eq!(succeeded + failed + missed, due.len() as u64, "seed {seed}: {name}");
        assert_eq!(succeeded + failed, attempted, "seed {seed}: {name}");
        assert!((done - unrecorded..=done).contains(&succeeded), "seed {seed}: {name}");
    }
}
