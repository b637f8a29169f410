//! Processes that contend for one key, while some are killed and others are stopped for a while.
//!
//! The tests of several stores include this file, because no crate is only for tests.

use std::env;
use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use fastrand::Rng;
use lock_core::clock::{Clock, SystemClock};
use lock_core::{Lease, LockClient};

const PROCESSES: usize = 8;
pub(crate) const TTL: Duration = Duration::from_millis(1_500);
/// How long a stopped process stays stopped. Its lease ends meanwhile.
const STOPPED: Duration = Duration::from_millis(2_500);

/// The variables that tell a process which store it uses, and where it writes what it sees.
pub(crate) const STORE: &str = "LOCK_TEST_STORE";
const LOG: &str = "LOCK_TEST_LOG";

/// Opens the file in which a process notes what it sees.
pub(crate) fn log() -> BufWriter<File> {
    BufWriter::new(File::create(env::var_os(LOG).unwrap()).unwrap())
}

/// Notes that the process relies on a lock now, with which token, and how long it had waited.
/// Returns `false` if the lock is not held.
pub(crate) fn rely_on(log: &mut BufWriter<File>, lease: &Lease, waited: Duration) -> bool {
    // A lock that is valid now was valid at a time that was read before.
    let now = SystemClock.now().since_start().as_micros();
    if !lease.is_held() {
        return false;
    }
    writeln!(log, "{now} {} {}", lease.fencing_token().unwrap(), waited.as_micros()).unwrap();
    log.flush().unwrap();
    true
}

/// Contends for the key until the process is killed.
#[allow(dead_code, reason = "some processes do something else with the key")]
pub(crate) async fn contend(locks: LockClient) {
    let mut log = log();
    loop {
        let began = SystemClock.now();
        let guard = locks.lock("contended").ttl(TTL).wait_forever().acquire().await.unwrap();
        let waited = SystemClock.now().since(began);
        for _ in 0..fastrand::u8(1..30) {
            if !rely_on(&mut log, &guard, waited) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let _ = guard.release().await; // it may be lost
    }
}

struct Process {
    child: Child,
    stopped: Option<Instant>,
}

fn start(test: &str, store: &str, log: &Path) -> Process {
    let child = Command::new(env::current_exe().unwrap())
        .args(["--exact", test, "--ignored", "--nocapture"])
        .env(STORE, store)
        .env(LOG, log)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn();
    Process { child: child.unwrap(), stopped: None }
}

fn signal(name: &str, child: &Child) {
    let status = Command::new("kill").args([format!("-{name}"), child.id().to_string()]).status();
    assert!(status.unwrap().success());
}

/// Lets eight processes contend, each of which runs `test`. `LOCK_TEST_SECONDS` says for how long.
#[allow(clippy::print_stdout, reason = "libtest shows it with `--show-output`")]
pub(crate) fn processes_that_die_or_stop_never_share_the_key(test: &str, store: &str) {
    let seconds = env::var("LOCK_TEST_SECONDS").map_or(12, |seconds| seconds.parse().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let mut logs = 0;
    let mut begin = || {
        logs += 1;
        start(test, store, &folder.path().join(logs.to_string()))
    };
    let mut processes: Vec<_> = (0..PROCESSES).map(|_| begin()).collect();
    let (mut rng, end) = (Rng::with_seed(7), Instant::now() + Duration::from_secs(seconds));
    let (mut killed, mut stopped) = (0, 0);
    while Instant::now() < end {
        sleep(Duration::from_millis(rng.u64(100..600)));
        for process in &mut processes {
            if process.stopped.is_some_and(|since| since.elapsed() > STOPPED) {
                signal("CONT", &process.child);
                process.stopped = None;
            }
        }
        let victim = &mut processes[rng.usize(0..PROCESSES)];
        if rng.bool() {
            victim.child.kill().unwrap();
            victim.child.wait().unwrap();
            *victim = begin();
            killed += 1;
        } else if victim.stopped.is_none() {
            signal("STOP", &victim.child);
            victim.stopped = Some(Instant::now());
            stopped += 1;
        }
    }
    for process in &mut processes {
        process.child.kill().unwrap();
        process.child.wait().unwrap();
    }

    let mut seen = Vec::new();
    for log in fs::read_dir(&folder).unwrap() {
        let text = fs::read_to_string(log.unwrap().path()).unwrap();
        // A process that was killed may have left half a line.
        for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            let numbers: Vec<u64> =
                line.split_whitespace().map(|word| word.parse().unwrap()).collect();
            let [time, token, waited] = numbers[..] else { panic!("{line:?}") };
            seen.push((time, token, waited));
        }
    }
    seen.sort_unstable();
    let mut tokens: Vec<_> = seen.iter().map(|(_, token, _)| *token).collect();
    assert!(tokens.is_sorted(), "laws E1 and F1: two processes relied on the key at once");
    tokens.dedup();
    let gap = seen.windows(2).map(|pair| pair[1].0 - pair[0].0).max().unwrap();
    let longest = seen.iter().map(|(.., waited)| *waited).max().unwrap();
    println!(
        "{} grants in {seconds} s, {killed} processes killed, {stopped} stopped; the key was idle for at most \
         {} ms, and the longest wait was {} ms",
        tokens.len(),
        gap / 1_000,
        longest / 1_000
    );
    assert!(tokens.len() > 20, "only {} grants", tokens.len());
    assert!(killed > 0 && stopped > 0);
}
