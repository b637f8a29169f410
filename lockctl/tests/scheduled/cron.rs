//! `lockctl cron`.

use std::collections::BTreeSet;

use jiff::Timestamp;
use lock_harness::redis;
use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGKILL, SIGTERM};

use crate::host::Running;
use crate::shutdown::{FINISHES, let_finish};
use crate::{POLITE, Site, assert_contains};

/// With `all`, a new occurrence does not end the retries, however slow the machine is.
const EVERY_SECOND: &str = "cron k '* * * * * *' --catch-up all --backoff 50ms";

const LOG: &str = "echo $LOCK_HELD_OCCURRENCE $LOCK_HELD_ATTEMPT >> runs";

#[track_caller]
fn stop(replica: &mut Running) -> String {
    replica.process().signal(SIGTERM);
    replica.exits_with(0)
}

/// Returns the occurrence and the attempt of the first `N` runs.
#[track_caller]
fn runs<const N: usize>(site: &Site) -> [(Timestamp, u32); N] {
    let lines = site.lines("runs", N);
    std::array::from_fn(|index| {
        let (occurrence, attempt) = lines[index].split_once(' ').unwrap();
        (occurrence.parse().unwrap(), attempt.parse().unwrap())
    })
}

#[test]
fn replicas_run_each_occurrence_once() {
    let site = Site::new();
    let mut replicas = [(); 3].map(|()| site.spawn(&format!("{EVERY_SECOND} -c '{LOG}'")));
    replicas.iter_mut().for_each(|replica| replica.wait_for("scheduling `k`"));
    let seen = runs::<4>(&site);
    let seconds = seen.map(|(time, attempt)| (time.as_second() - seen[0].0.as_second(), attempt));
    assert_eq!(seconds, [(0, 1), (1, 1), (2, 1), (3, 1)]);

    let output: String = replicas.iter_mut().map(stop).collect();
    let first = seen[0].0;
    for event in ["started", "succeeded after"] {
        let line = format!("lockctl: `k` for {first}, attempt 1 of 3: {event}");
        assert_eq!(output.matches(&line).count(), 1, "{output}");
    }
    // A host that still uses a crontab honors the same markers.
    site.lockctl(&format!("run k --occurrence {first} -- false"), 0);
}

#[test]
fn attempts_are_limited_across_replicas() {
    let site = Site::new();
    let args = format!("--quiet {EVERY_SECOND} --attempts 2 -c '{LOG}; exit 3'");
    let mut replicas = [(); 3].map(|()| site.spawn(&args));
    let [a, b, c] = runs(&site);
    assert!(a.0 == b.0 && b.0 < c.0 && [a.1, b.1, c.1] == [1, 2, 1], "{a:?} {b:?} {c:?}");
    site.wait_for_status(|status| status["last"]["error"] == "exit code 3");
    assert_contains(&site.lockctl("status k --max-overdue 0s", 1), "is overdue by");
    site.lockctl("status k --max-overdue 1h", 0);

    replicas.iter().for_each(|replica| replica.process().wait_for_handlers());
    let output: String = replicas.iter_mut().map(stop).collect();
    assert_contains(&output, "attempt 2 of 2: failed after");
    assert_contains(&output, "gave up");
    // Neither notices nor the library's duplicates of these warnings are shown.
    assert!(!output.contains("started") && !output.contains("name=k"), "{output}");
}

#[test]
fn outage_of_all_replicas_is_caught_up_with_one_run() {
    let site = Site::new();
    let args = format!("cron k '@every 1s' -c '{LOG}'");
    let mut replica = site.spawn(&args);
    replica.wait_for("succeeded");
    stop(&mut replica);
    let stopped = Timestamp::now().as_second();
    crate::host::wait("two more are due", || Timestamp::now().as_second() > stopped + 1);
    site.spawn(&args).wait_for("`k`: missed");
}

#[test]
fn command_that_exits_cleanly_on_a_timeout_is_retried() {
    let site = Site::new();
    let mut replica = site.spawn(&format!("{EVERY_SECOND} --at-most 1s -c '{POLITE}'"));
    replica.wait_for("attempt 2 of 3: started");
    assert_contains(&replica.output(), "exceeded `--at-most`");
    assert_eq!(site.json("status k")["succeeded"], 0);
}

#[test]
fn command_that_loses_the_lock_is_retried() {
    let site = Site::new();
    let script = format!("{LOG}; echo $LOCK_HELD_FENCING_TOKEN > token; {POLITE}");
    let mut replica = site.spawn(&format!("{EVERY_SECOND} --ttl 10s -c '{script}'"));
    let revoke = format!("release k --force --yes --fencing-token {}", site.read("token"));
    site.lockctl(&revoke, 0);
    let [first, second] = runs(&site);
    assert_eq!(second, (first.0, first.1 + 1));
    replica.wait_for("the lock was lost");
}

#[test]
fn killed_replica_costs_an_attempt() {
    let site = Site::new();
    let victim = site.spawn(&format!("{EVERY_SECOND} --ttl 5s -c '{LOG}; exec idle pid'"));
    let command = site.process("pid");
    victim.process().signal(SIGKILL);
    let mut successor = site.spawn(&format!("{EVERY_SECOND} -c '{LOG}'"));
    let [first, second] = runs(&site);
    assert_eq!((second, command.is_alive()), ((first.0, first.1 + 1), false));
    successor.wait_for("ended in a crash");
}

#[test]
fn shutdown_hands_the_occurrence_over_without_costing_an_attempt() {
    let site = Site::new();
    // The lock would outlast the test if it were not released.
    let args = format!("{EVERY_SECOND} --ttl 10m --grace 100ms -c '{LOG}; exec stubborn pid'");
    let mut replica = site.spawn(&args);
    let command = site.process("pid");
    assert_contains(&stop(&mut replica), "stopped by the shutdown");
    assert!(!command.is_alive());

    let _successor = site.spawn(&format!("{EVERY_SECOND} -c '{LOG}'"));
    let [first, second] = runs(&site);
    assert_eq!(first, second);
}

#[test]
fn command_that_obeys_a_shutdown_is_run_again() {
    let site = Site::new();
    let mut replica = site.spawn(&format!("{EVERY_SECOND} -c '{LOG}; {POLITE}'"));
    site.process("pid");
    assert_contains(&stop(&mut replica), "stopped by the shutdown");

    let _successor = site.spawn(&format!("{EVERY_SECOND} -c '{LOG}'"));
    let [first, second] = runs(&site);
    assert_eq!(first, second);
}

#[test]
fn command_that_ignores_a_shutdown_is_done() {
    let site = Site::new();
    let mut replica = site.spawn(&format!(r#"{EVERY_SECOND} -c 'trap "" TERM; {FINISHES}'"#));
    let_finish(&site, &replica);
    replica.exits_with(0);
    assert_eq!(site.json("status k")["succeeded"], 1);
}

#[test]
fn waits_for_the_store_at_the_start_and_later() {
    let mut server = redis::Server::start();
    let site = Site::at(server.url());
    server.kill();
    let [mut replica, mut impatient] =
        [(); 2].map(|()| site.spawn(&format!("{EVERY_SECOND} -c '{LOG}'")));
    impatient.wait_for("waiting for the store");
    stop(&mut impatient);
    replica.wait_for("waiting for the store");
    server.start_again();
    replica.wait_for("succeeded");

    server.take_down();
    replica.wait_for("will keep trying");
    let before = site.lines("runs", 1).len();
    server.start_again();
    let lines = site.lines("runs", before + 2);
    assert_eq!(BTreeSet::from_iter(&lines).len(), lines.len(), "{lines:?}");
}

#[test]
fn blocked_standard_error_stops_neither_runs_nor_a_shutdown() {
    let site = Site::new();
    // `dd` stops when the pipe is full, and nothing ever reads from it.
    let fill = "mkfifo pipe; exec 3<>pipe; dd if=/dev/zero of=pipe bs=1 oflag=nonblock";
    let cron = format!("exec lockctl --url {} {EVERY_SECOND} -c '{LOG}' 2>&3", site.url);
    let mut replica = site.start(&format!("{fill}; {cron}"));
    runs::<2>(&site);
    stop(&mut replica);
}

#[test]
fn idle_replica_survives_a_reload_and_ends_on_an_interrupt() {
    let site = Site::new();
    let mut replica = site.spawn("cron k '0 0 29 2 *' --timezone Asia/Tokyo -- true");
    let status = site.wait_for_status(|status| status["next"].is_string());
    assert_eq!(status["schedule"], "0 0 29 2 * Asia/Tokyo");
    assert_contains(status["next"].as_str().unwrap(), "-02-28T15:00:00Z");
    replica.process().signal(SIGHUP);
    site.lockctl("status k --max-overdue 0s", 0);
    replica.process().signal(SIGINT);
    replica.dies_by(SIGINT);
}

#[test]
fn dry_run_prints_the_next_times_without_connecting() {
    let site = Site::new();
    let output = site.lockctl("cron k '30 4 * * *' --timezone Asia/Tokyo --dry-run -- true", 0);
    assert_eq!(output.matches(" 04:30:00 JST\n").count(), 5, "{output}");
    let output = site.lockctl("cron k @daily --dry-run -- no-such-program", 0);
    assert_contains(&output, "`no-such-program` was not found");
    assert_contains(&site.lockctl("cron k '* */15 * * * *' --dry-run -- true", 0), "60 times");
    assert_contains(&site.lockctl("cron k '0 0 12 ? * 2-6' --dry-run -- true", 0), "Quartz");
    let output = site.lockctl("cron k '0 6 * * *' --also '0 6,18 * * *' --dry-run -- true", 0);
    let count = |time| output.matches(time).count();
    assert_eq!(count(" 06:00:00 UTC").min(count(" 18:00:00 UTC")), 2, "{output}");
    assert!(!site.path("locks.db").exists());
}

#[test]
fn bad_settings_are_rejected_before_connecting() {
    let site = Site::new();
    for (args, message) in [
        ("k '30 2 * *'", "expected 5 fields"),
        ("k '61 2 * * *'", "is invalid"),
        ("k '0 0 30 2 *'", "never matches"),
        ("k 30 2 * * *", "put it in quotes"),
        ("k @reboot", "not supported"),
        ("k 'CRON_TZ=UTC 0 1 * * *'", "`--timezone`"),
        ("k '@every 1month'", "`@monthly`"),
        ("k '@every 0s'", "between `1s`"),
        ("k '@every 1h' --timezone UTC", "omit `--timezone`"),
        ("k @daily --timezone CEST", "IANA"),
        ("k @daily --attempts 0", "--attempts"),
        ("k @daily --backoff 0s", "--backoff"),
        ("k @daily --backoff 1m --max-backoff 1s", "at least `--backoff`"),
        ("k @daily --start-within 1y", "`300d`"),
        ("'' @daily", "key"),
    ] {
        assert_contains(&site.lockctl(&format!("cron {args} -- true"), 64), message);
    }
    site.lockctl("cron k @yearly --start-within 300d --backoff 300d --dry-run -- true", 0);
    assert!(!site.path("locks.db").exists());
}
