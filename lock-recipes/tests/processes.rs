//! Scheduled jobs and leaders in several processes, some of which are killed or stopped.
//!
//! The store is a SQLite file, or what `LOCK_TEST_URL` names, such as `redis://127.0.0.1:6379`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test fails by panicking, and reports what it measures"
)]

use std::collections::{HashMap, HashSet};
use std::env;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use fastrand::Rng;
use lock_core::clock::{Clock, SystemClock};
use lock_core::registry::ProviderRegistry;
use lock_core::{Error, LockClient};
use lock_recipes::{Election, Job, Occurrence, Term};

#[path = "../../lock-core/tests/any_process/mod.rs"]
mod any_process;

/// The schedule has an occurrence per minute, and the clocks of the processes run this much faster
/// than time.
const SPEED: u32 = 600;
const MINUTE: Duration = Duration::from_secs(60);
/// What the clocks differ by, in minutes.
const SKEWS: [u32; 5] = [0, 4, 10, 13, 20];
const TTL: Duration = Duration::from_secs(1);

async fn connect(url: &str) -> LockClient {
    let registry = ProviderRegistry::new().register(lock_sqlite::factory()).unwrap();
    registry.register(lock_redis::factory()).unwrap().connect(url).await.unwrap()
}

fn store(folder: &tempfile::TempDir) -> String {
    let file = folder.path().join("locks.db");
    env::var("LOCK_TEST_URL").unwrap_or_else(|_| format!("sqlite://{}", file.display()))
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok()
}

/// Does what is due, by a clock that is fast and wrong, until all occurrences are over.
#[tokio::test]
#[ignore = "a process of the test below"]
async fn is_due() {
    let Some(url) = variable("LOCK_TEST_DUE") else { return };
    let [start, skew, last] = ["START", "SKEW", "LAST"]
        .map(|name| variable(&format!("LOCK_TEST_{name}")).unwrap().parse::<u64>().unwrap());
    let mut log = OpenOptions::new().append(true).open(variable("LOCK_TEST_LOG").unwrap()).unwrap();
    let locks = connect(&url).await;
    let job = Job::builder(&locks, "job").ttl(TTL).remember(MINUTE / 2 * 3).build().unwrap();
    let start = SystemTime::UNIX_EPOCH + Duration::from_millis(start);
    let mut next = None;
    loop {
        // The timer has a phase of its own in each process.
        tokio::time::sleep(Duration::from_millis(fastrand::u64(20..60))).await;
        let clock = start.elapsed().unwrap() * SPEED + MINUTE * u32::try_from(skew).unwrap();
        let now = clock.as_secs() / 60;
        for minute in next.unwrap_or(now)..=now.min(last) {
            let mut note = |what: &str| {
                let line = format!("{what} {minute} {}\n", std::process::id());
                log.write_all(line.as_bytes()).unwrap();
            };
            let work = async |_| {
                note("begin");
                tokio::time::sleep(Duration::from_millis(fastrand::u64(20..60))).await;
                note("end");
                Ok::<_, Error>(())
            };
            let due =
                Occurrence::at(SystemTime::UNIX_EPOCH + MINUTE * u32::try_from(minute).unwrap());
            let _ = job.run(due, work).await.unwrap();
        }
        next = Some(now + 1);
        if now > last {
            return;
        }
    }
}

/// `LOCK_TEST_OCCURRENCES` says how many.
#[test]
fn j1_each_occurrence_is_done_once_whatever_the_clocks_say() {
    let last = variable("LOCK_TEST_OCCURRENCES").map_or(200, |count| count.parse::<u64>().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let (url, log) = (store(&folder), folder.path().join("log"));
    File::create(&log).unwrap();
    let start = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis();
    let spawn = |skew: u32| {
        let mut process = Command::new(env::current_exe().unwrap());
        process.args(["--exact", "is_due", "--ignored"]).env("LOCK_TEST_DUE", &url);
        process.env("LOCK_TEST_START", start.to_string()).env("LOCK_TEST_SKEW", skew.to_string());
        process.env("LOCK_TEST_LAST", last.to_string()).env("LOCK_TEST_LOG", &log);
        process.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap()
    };
    let mut processes: Vec<(u32, Child)> = SKEWS.map(|skew| (skew, spawn(skew))).into();
    let (mut rng, mut killed) = (Rng::with_seed(7), HashSet::new());
    let give_up = Instant::now() + Duration::from_secs(120) + Duration::from_millis(last * 300);
    while !processes.is_empty() {
        assert!(Instant::now() < give_up, "the processes do not end");
        std::thread::sleep(Duration::from_millis(rng.u64(500..2_500)));
        processes.retain_mut(|(_, child)| match child.try_wait().unwrap() {
            Some(status) => {
                assert!(status.success());
                false
            }
            None => true,
        });
        // The others have to be there to take over.
        if processes.len() == SKEWS.len() {
            let (skew, child) = &mut processes[rng.usize(0..SKEWS.len())];
            child.kill().unwrap();
            child.wait().unwrap();
            killed.insert(child.id().to_string());
            *child = spawn(*skew);
        }
    }
    let log = fs::read_to_string(&log).unwrap();
    let (mut ended, mut again): (HashMap<&str, &str>, usize) = (HashMap::new(), 0);
    let mut running: Option<(&str, &str)> = None;
    for line in log.lines() {
        let [what, minute, process] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        if what == "begin" {
            // Another run, of whatever occurrence, has ended or its process was killed.
            assert!(running.is_none_or(|(_, other)| killed.contains(other)), "{running:?}, {line}");
            running = Some((minute, process));
            if let Some(before) = ended.get(minute) {
                assert!(
                    killed.contains(*before),
                    "{minute} was done by {before}, and again by {process}"
                );
                again += 1;
            }
        } else {
            assert_eq!(running.take(), Some((minute, process)));
            ended.insert(minute, process);
        }
    }
    let missing: Vec<_> = (SKEWS[4].into()..=last)
        .filter(|minute| !ended.contains_key(&*minute.to_string()))
        .collect();
    assert!(missing.is_empty(), "never done: {missing:?}");
    println!(
        "{} occurrences done, {again} of them again after a crash; {} processes were killed, {} of them at work",
        ended.len(),
        killed.len(),
        log.matches("begin").count() - log.matches("end").count()
    );
}

/// Leads for a moment, again and again.
#[tokio::test]
#[ignore = "a process of the test below"]
async fn leads() {
    let Ok(url) = env::var(any_process::STORE) else { return };
    let log = Mutex::new(any_process::log());
    let locks = connect(&url).await;
    let candidate = Election::new(&locks, "leader").ttl(any_process::TTL).candidate("a").unwrap();
    loop {
        let began = SystemClock.now();
        let work = async |term: Term| {
            let waited = SystemClock.now().since(began);
            let end = Instant::now() + Duration::from_millis(fastrand::u64(1..100));
            while Instant::now() < end
                && any_process::rely_on(&mut log.lock().unwrap(), &term, waited)
            {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        candidate.run(work).await.unwrap();
    }
}

#[test]
fn l1_processes_that_die_or_stop_never_lead_together() {
    let folder = tempfile::tempdir().unwrap();
    any_process::processes_that_die_or_stop_never_share_the_key("leads", &store(&folder));
}
