//! Eight processes that compete for two locks while members fail.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use lock_core::LockClient;
use lock_core::registry::ProviderRegistry;
use lock_harness::etcd::{Cluster, Options};
use lock_harness::{Process, directory};

use crate::support::when_available;

const LENGTH: Duration = Duration::from_secs(300);
const TTL: Duration = Duration::from_secs(6);

/// Each lock, and the most milliseconds for which it is held. The long turns need renewals.
const LOCKS: [(&str, u64); 2] = [("short", 200), ("long", 12_000)];

/// One grant, with the first and last times at which its holder relied on it.
#[derive(Debug)]
struct Turn {
    token: u64,
    from: u64,
    until: u64,
}

fn micros() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_micros().try_into().unwrap()
}

async fn take_turns(locks: &LockClient, (key, longest): (&str, u64)) {
    let mut journal = OpenOptions::new().create(true).append(true).open(key).unwrap();
    loop {
        let acquire = async || locks.lock(key).ttl(TTL).wait_forever().acquire().await;
        let guard = when_available(acquire).await;
        let from = micros();
        let end = from + fastrand::u64(..longest) * 1_000;
        let mut until = None;
        while until.is_none_or(|until| until < end) {
            let now = micros();
            if !guard.is_held() {
                break;
            }
            until = Some(now);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        if let Some(until) = until {
            let token = guard.fencing_token().unwrap().as_u64();
            journal.write_all(format!("{token} {from} {until}\n").as_bytes()).unwrap();
        }
        // A release may fail during a fault, and the lease then expires.
        let _ = guard.release().await;
    }
}

/// Runs in each contending process, until it is killed.
async fn contend(url: &str) {
    let registry = ProviderRegistry::new().replacing(lock_etcd::factory());
    let locks = when_available(async || registry.connect(url).await).await;
    tokio::join!(take_turns(&locks, LOCKS[0]), take_turns(&locks, LOCKS[1]));
}

/// Kills, freezes and isolates one member at a time, usually the leader. Returns how many it hit.
fn inject_faults(cluster: &mut Cluster) -> usize {
    let start = Instant::now();
    let mut faults = 0;
    let pause = || sleep(Duration::from_millis(fastrand::u64(3_000..9_000)));
    while start.elapsed() < LENGTH {
        let victim = (cluster.leader() + usize::from(fastrand::u8(..4) == 0)) % 3;
        match faults % 3 {
            0 => {
                cluster.kill(victim);
                pause();
                cluster.restart(victim);
            }
            1 => {
                cluster.members[victim].process().freeze();
                pause();
                cluster.members[victim].process().thaw();
            }
            _ => {
                cluster.isolate(Some(victim));
                pause();
                cluster.isolate(None);
            }
        }
        faults += 1;
        pause();
    }
    faults
}

/// Covers E1, F1, G1.
#[tokio::test]
async fn holders_never_overlap_while_members_fail() {
    const URL: &str = "LOCK_TEST_CONTEND_ON";
    if let Ok(url) = std::env::var(URL) {
        return contend(&url).await;
    }
    let mut cluster =
        Cluster::with(Options { fsync: true, partitions: true, ..Options::default() });
    let journals = directory();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--nocapture", "holders_never_overlap"]).env(URL, cluster.url());
    command.current_dir(journals.path()).stdout(Stdio::null());
    let mut processes = [(); 8].map(|()| Process::spawn(&mut command));

    let faults = inject_faults(&mut cluster);
    assert!(processes.iter_mut().all(Process::is_running), "a process has failed");
    let end = micros();
    drop(processes);

    for (key, _) in LOCKS {
        let journal = fs::read_to_string(journals.path().join(key)).unwrap();
        let turn = |line: &str| {
            let numbers: Vec<_> = line.split(' ').map(|number| number.parse().unwrap()).collect();
            Turn { token: numbers[0], from: numbers[1], until: numbers[2] }
        };
        let mut turns: Vec<_> = journal.lines().map(turn).collect();
        turns.sort_by_key(|turn| turn.from);
        let mut longest = end.saturating_sub(turns.last().unwrap().from);
        for pair in turns.windows(2) {
            assert!(pair[0].until < pair[1].from, "two holders of `{key}`: {pair:?}");
            assert!(pair[0].token < pair[1].token, "a token of `{key}` did not grow: {pair:?}");
            longest = longest.max(pair[1].from - pair[0].from);
        }
        let grants = turns.len();
        let longest = Duration::from_micros(longest);
        println!("`{key}`: {grants} grants through {faults} faults, at most {longest:.1?} apart");
        let is_renewed = |turn: &&Turn| Duration::from_micros(turn.until - turn.from) > TTL;
        println!(
            "  {} of them were held for longer than the TTL",
            turns.iter().filter(is_renewed).count()
        );
        assert!(grants >= faults / 2, "`{key}` made too little progress");
    }
}
