//! Counts the requests of an hour in paused time, with the stores' settings on a table in memory.
//!
//! The manual prints these counts, and their cost. Each read and each swap is one request.

#![allow(clippy::print_stdout, reason = "the tests report what they measure")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use lock_cloud::Settings;
use lock_core::clock::{Clock as _, TokioClock};
use lock_core::{LockClient, Result};
use lock_recipes::{Election, Job, Once, Schedule};
use lock_register::{Found, HttpClock, Limits, Register, RegisterProvider, Write};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

/// The time that a request takes in each direction.
const TRAVEL: Duration = Duration::from_millis(3);

/// A version and a record.
type Item = (u64, Vec<u8>);

#[derive(Clone, Debug)]
struct Table {
    clock: TokioClock,
    items: Arc<Mutex<HashMap<String, Item>>>,
}

#[derive(Debug, Default)]
struct Counts {
    reads: u32,
    writes: u32,
    /// DynamoDB bills each started 4 KB of a read, and each started kilobyte of a write.
    read_units: usize,
    write_units: usize,
}

/// The reads and writes that an activity may take, give or take a tenth.
#[derive(Debug)]
struct Target {
    reads: u32,
    writes: u32,
}

/// The size of an item's name and its other attributes.
const OVERHEAD: usize = 100;

/// One process's connection to the table.
#[derive(Debug)]
struct Link {
    table: Table,
    counts: Arc<Mutex<Counts>>,
}

#[async_trait]
impl Register for Link {
    type Version = u64;

    async fn read(&self, name: &str) -> Result<Found<u64>> {
        self.counts.lock().unwrap().reads += 1;
        sleep(TRAVEL).await;
        let record = self.table.items.lock().unwrap().get(name).cloned();
        let size = record.as_ref().map_or(0, |(_, record)| record.len()) + OVERHEAD;
        self.counts.lock().unwrap().read_units += size.div_ceil(4_096);
        let date = httpdate::fmt_http_date(self.table.clock.wall_time());
        sleep(TRAVEL).await;
        let time = HttpClock::new().read_at(Some(&date), None, self.table.clock.wall_time())?;
        Ok(Found { record, time })
    }

    async fn swap(&self, name: &str, expected: Option<&u64>, new: Write<'_>) -> Result<bool> {
        self.counts.lock().unwrap().writes += 1;
        self.counts.lock().unwrap().write_units += (new.record.len() + OVERHEAD).div_ceil(1_024);
        sleep(TRAVEL).await;
        let is_written = self.table.swap(name, expected, new);
        sleep(TRAVEL).await;
        Ok(is_written)
    }

    fn limits(&self) -> Limits {
        lock_cloud::limits()
    }
}

impl Table {
    fn new() -> Self {
        fastrand::seed(1); // makes the backoffs repeatable
        let start = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        Self { clock: TokioClock::starting_at(start), items: Arc::default() }
    }

    fn swap(&self, name: &str, expected: Option<&u64>, new: Write<'_>) -> bool {
        let mut items = self.items.lock().unwrap();
        let is_unchanged = items.get(name).map(|(version, _)| version) == expected;
        if is_unchanged {
            items.insert(name.to_owned(), (new.nonce, new.record.to_vec()));
        }
        is_unchanged
    }

    /// Connects a process whose requests are added to `counts`.
    fn client(&self, has_queue: bool, counts: &Arc<Mutex<Counts>>) -> LockClient {
        let info = Settings::default().info("table");
        let link = Link { table: self.clone(), counts: Arc::clone(counts) };
        let provider = RegisterProvider::new(link, info.with_clock(Arc::new(self.clock)));
        let provider = provider.with_values();
        LockClient::new(if has_queue { provider.with_queue() } else { provider })
    }
}

/// Asserts that the counts are at most a tenth above the targets, and that something was counted.
#[track_caller]
fn check(what: &str, counts: &Mutex<Counts>, target: Target) {
    let Counts { reads, writes, read_units, write_units } = *counts.lock().unwrap();
    let month = |dollars_per_million: f64| dollars_per_million * 30.0 * 24.0 / 1e6;
    let dynamodb = month(read_units as f64 * 0.125 + write_units as f64 * 0.625);
    let s3 = month(f64::from(reads) * 0.4 + f64::from(writes) * 5.0);
    println!("{what}: {reads} reads, {writes} writes; DynamoDB ${dynamodb:.2}, S3 ${s3:.2}");
    let fits = reads * 10 <= target.reads * 11 && writes * 10 <= target.writes * 11;
    assert!(reads > 0 && fits, "{what} should cost about {target:?}");
}

#[tokio::test(start_paused = true)]
async fn a_holder_and_a_waiter() {
    for (has_queue, waiting) in
        [(true, Target { reads: 7_915, writes: 110 }), (false, Target { reads: 698, writes: 0 })]
    {
        let table = Table::new();
        let [holder, waiter] = [Arc::default(), Arc::default()];
        let lock = table.client(has_queue, &holder).lock("k");
        let guard = lock.acquire().await.unwrap();
        let wait = table.client(has_queue, &waiter).lock("k").wait_forever().acquire();
        assert!(timeout(HOUR, wait).await.is_err() && guard.is_held());
        check("a holder", &holder, Target { reads: 360, writes: 360 });
        check(&format!("a waiter, queue {has_queue}"), &waiter, waiting);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_and_a_standby() {
    for (has_queue, waiting) in
        [(true, Target { reads: 8_617, writes: 112 }), (false, Target { reads: 1_414, writes: 0 })]
    {
        let table = Table::new();
        let [leader, standby] = [Arc::default(), Arc::default()];
        let run = async |counts, delay| {
            sleep(delay).await;
            let candidate = Election::new(&table.client(has_queue, counts), "k").candidate("a")?;
            candidate.run(async |term| term.over().await).await
        };
        let both = async { tokio::join!(run(&leader, Duration::ZERO), run(&standby, SECOND)) };
        assert!(timeout(HOUR, both).await.is_err());
        check("a leader", &leader, Target { reads: 1_080, writes: 1_080 });
        check(&format!("a standby, queue {has_queue}"), &standby, waiting);
    }
}

/// Serves a job for an hour, once it has started up, and returns how often it ran.
async fn serve(every: Duration, replicas: usize, counts: &Arc<Mutex<Counts>>) -> u32 {
    let table = Table::new();
    let runs = Arc::new(Mutex::new(0));
    for _ in 0..replicas {
        let job = Job::builder(&table.client(true, counts), "report").build().unwrap();
        let runs = Arc::clone(&runs);
        tokio::spawn(job.serve_owned(Schedule::every(every), move |_| {
            *runs.lock().unwrap() += 1;
            async { std::io::Result::Ok(()) }
        }));
    }
    sleep(90 * SECOND).await;
    *counts.lock().unwrap() = Counts::default();
    *runs.lock().unwrap() = 0;
    sleep(HOUR).await;
    *runs.lock().unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_idle_job() {
    let counts = Arc::default();
    assert_eq!(serve(24 * HOUR, 1, &counts).await, 0);
    check("an idle job", &counts, Target { reads: 60, writes: 0 });
}

#[tokio::test(start_paused = true)]
async fn a_job_every_minute_on_three_replicas() {
    let counts = Arc::default();
    assert_eq!(serve(60 * SECOND, 3, &counts).await, 60);
    check("a job every minute", &counts, Target { reads: 1_320, writes: 540 });
}

#[tokio::test(start_paused = true)]
async fn an_idempotency_key() {
    let counts = Arc::default();
    let once = Once::new(&Table::new().client(true, &counts), "payment", 24 * HOUR).unwrap();
    let _outcome = once.run("42", async |_| std::io::Result::Ok(())).await.unwrap();
    sleep(HOUR).await;
    check("an idempotency key", &counts, Target { reads: 5, writes: 5 });
}

#[tokio::test(start_paused = true)]
async fn an_idempotency_key_with_a_response() {
    let counts: Arc<Mutex<Counts>> = Arc::default();
    let once = Once::new(&Table::new().client(true, &counts), "payment", 24 * HOUR).unwrap();
    let responses = once.with_responses().await.unwrap();
    *counts.lock().unwrap() = Counts::default();

    let request = responses.request("42").unscoped();
    let _reply = request.run_json(async |_| Ok::<_, lock_core::Error>(1)).await.unwrap();
    sleep(HOUR).await;
    check("an idempotency key with a response", &counts, Target { reads: 7, writes: 6 });
}

/// A long poll interval must not leave a key idle that is held only briefly.
#[tokio::test(start_paused = true)]
async fn brief_holds_change_hands_quickly() {
    for has_queue in [true, false] {
        let table = Table::new();
        let [one, other] = [(); 2].map(|()| table.client(has_queue, &Arc::default()));
        for _ in 0..20 {
            let guard = one.lock("k").acquire().await.unwrap();
            let began = Instant::now();
            let hold = async {
                sleep(SECOND / 10).await;
                guard.release().await.unwrap();
            };
            let ((), next) = tokio::join!(hold, other.lock("k").acquire());
            assert!(began.elapsed() < SECOND * 3 / 10, "queue {has_queue}: {:?}", began.elapsed());
            next.unwrap().release().await.unwrap();
        }
    }
}
