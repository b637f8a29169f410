//! Commands under a lock. Each test is about a way in which other tools have failed their users.
//!
//! A command that waits for a signal ends with `exec`, because a process that `sh` is about to
//! start misses the signal.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

use std::fs;
use std::io::Write as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

use support::{Ended, Home, is_alive, kill, wait, wait_for_handlers};

mod support;

/// Ctrl-C, which a terminal turns into SIGINT.
const CONTROL_C: &str = "\x03";

/// Ignores the signal that asks it to end, and notes its process.
const STUBBORN: &str = "trap '' TERM; echo $$ > pid; while :; do sleep 0.05; done";

#[test]
fn no_shell_reads_the_arguments() {
    let home = Home::new();
    let args = ["run", "k", "--", "printf", "%s|", "a b", "$HOME", "*", "--ttl", ""];
    let ended = Ended::from(home.lockctl(args).output().unwrap());
    assert_eq!((ended.code, &*ended.out, &*ended.err), (Some(0), "a b|$HOME|*|--ttl||", ""));
}

#[test]
fn the_input_and_the_output_are_those_of_the_command() {
    let home = Home::new();
    let mut command = home.lockctl(["run", "k", "--", "cat"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"hello").unwrap();
    assert_eq!(Ended::from(child.wait_with_output().unwrap()).out, "hello");
}

#[test]
fn the_exit_code_tells_what_has_happened() {
    let home = Home::new();
    for (text, code) in [("exit 0", 0), ("exit 7", 7), ("kill -9 $$", 137), ("kill $$", 143)] {
        let ended = Ended::from(home.lockctl(["run", "k", "-c", text]).output().unwrap());
        assert_eq!(ended.code, Some(code), "{text}: {ended:?}");
    }
    fs::write(home.path("text"), "no program").unwrap();
    assert_eq!(home.run("run k -- ./text").code, Some(126));
    assert_eq!(home.run("run k -- no-such-command").code, Some(127));
    for wrong in ["run k", "run", "run k --ttl 5 -- true", "run k --ttl 5M -- true", "rum k"] {
        let ended = home.run(wrong);
        assert!(ended.code == Some(64) && !ended.err.is_empty(), "{wrong}: {ended:?}");
    }
    assert_eq!(home.run("--url nosuch://x inspect k").code, Some(78));
    assert_eq!(home.run("--provider jobs inspect k").code, Some(78));
}

#[test]
fn a_key_that_is_held_has_an_exit_code_of_its_own() {
    let home = Home::new();
    let holder = home.start("run k --note backup@host-3", "echo > began; exec sleep 100");
    home.read("began");
    let busy = home.run("run k --no-wait -- true");
    assert_eq!(busy.code, Some(75), "{busy:?}");
    assert_eq!(home.run("run k --wait 100ms -- true").code, Some(75));
    assert_eq!(home.run("run k --no-wait -E 1 -- true").code, Some(1));
    holder.signal("-TERM");
    assert_eq!(holder.end().code, Some(143));
    assert_eq!(home.run("run k --no-wait -- true").code, Some(0));
}

#[test]
fn the_command_knows_its_lock_and_no_secret() {
    let home = Home::new();
    let ended = home.run("run jobs/nightly --permits 2 -- env");
    for name in ["KEY=jobs/nightly", "FENCING_TOKEN=", "OWNER=#", "SEAT=0", "PROVIDER=sqlite"] {
        assert!(ended.out.contains(&format!("LOCK_HELD_{name}")), "{name}: {ended:?}");
    }
    assert_eq!(ended.out.matches("LOCK_").count(), 5, "{ended:?}");
}

#[test]
fn signals_reach_the_command_and_all_that_it_has_started() {
    let home = Home::new();
    let text =
        "trap 'echo heard; exit 3' USR1; sh -c 'echo $$ > inner; exec sleep 100' & wait; wait";
    let running = home.start("run k", text);
    let inner = home.read("inner");
    running.signal("-USR1");
    let ended = running.end();
    assert_eq!((ended.code, &*ended.out), (Some(3), "heard\n"), "{ended:?}");
    assert!(!is_alive(&inner));
}

#[test]
fn what_a_command_leaves_behind_ends_before_the_next_holder_begins() {
    let home = Home::new();
    let left = "(trap '' TERM; echo > ready; while :; do sleep 0.05; done) & echo $! > left; \
         until [ -s ready ]; do sleep 0.05; done";
    let running = home.start("run k --grace 200ms", left);
    let left = home.read("left");
    home.read("ready");
    assert_eq!(home.run("run k -- true").code, Some(0));
    assert!(!is_alive(&left));
    assert_eq!(running.end().code, Some(0));
}

#[test]
fn a_signal_ends_the_wait() {
    let home = Home::new();
    let holder = home.start("run k", "echo > began; exec sleep 100");
    home.read("began");
    let waiter = home.start("run k --forever", "echo > wrong");
    wait_for_handlers(&waiter.0.id().to_string());
    waiter.signal("-TERM");
    assert_eq!(waiter.end().code, Some(143));
    holder.signal("-INT");
    holder.end();
    assert!(!home.path("wrong").exists());
    assert_eq!(home.run("run k --no-wait -- true").code, Some(0));
}

#[test]
fn a_command_that_ignores_signals_is_killed_when_its_lock_is_revoked() {
    let home = Home::new();
    let running = home.start("run k --ttl 2s", STUBBORN);
    let process = home.read("pid");
    let freed = home.run(&format!("release k --force --yes --fencing-token {}", home.token("k")));
    assert_eq!(freed.code, Some(0), "{freed:?}");
    let ended = running.end();
    assert_eq!(ended.code, Some(76), "{ended:?}");
    assert!(!is_alive(&process));
}

#[test]
fn a_stopped_command_ends_too() {
    let home = Home::new();
    let running = home.start("run k --ttl 2s", STUBBORN);
    let process = home.read("pid");
    kill("-STOP", &process);
    home.run(&format!("release k --force --yes --fencing-token {}", home.token("k")));
    assert_eq!(running.end().code, Some(76));
    assert!(!is_alive(&process));
}

#[test]
fn a_command_ends_before_its_lock_can_be_anothers_if_the_store_hangs() {
    let home = Home::new();
    let text = "trap '' TERM; echo $$ > pid; while :; do date +%s%N > last; sleep 0.01; done";
    let running = home.start("run k --ttl 3s", text);
    let process = home.read("pid");
    // Nobody else can write to the file now, so no renewal takes effect.
    let file = rusqlite::Connection::open(home.path(".local/state/lockctl/locks.db")).unwrap();
    file.execute_batch("BEGIN IMMEDIATE").unwrap();
    wait("the command ends", || !is_alive(&process));
    file.execute_batch("COMMIT").unwrap();
    let next = home.run("run k -- date +%s%N");
    let time = |text: &str| text.trim().parse::<u128>().unwrap();
    let last = fs::read_to_string(home.path("last")).unwrap();
    assert!(last.is_empty() || time(&last) < time(&next.out), "{last} {next:?}");
    assert_eq!(running.end().code, Some(76));
}

#[test]
fn a_command_that_takes_too_long_is_stopped() {
    let home = Home::new();
    let began = Instant::now();
    let ended = home.run("run k --at-most 200ms --grace 100ms -- sleep 100");
    assert!(ended.code == Some(76) && ended.err.contains("--at-most"), "{ended:?}");
    assert!(began.elapsed() < Duration::from_secs(20));
}

#[test]
fn a_job_is_done_once_in_each_period() {
    let home = Home::new();
    let job = || home.run("run nightly --once-per 365d -- echo done");
    assert_eq!(job().out, "done\n");
    let again = job();
    assert!(again.code == Some(0) && again.out.is_empty(), "{again:?}");
    assert!(again.err.contains("done already"), "{again:?}");
    let soon = || home.run("run often --at-least 1h -- echo done");
    assert_eq!(soon().out, "done\n");
    assert!(soon().err.contains("short time ago"));
    // A run that has failed was not done.
    assert_eq!(home.run("run other --once-per 365d -- false").code, Some(1));
    assert_eq!(home.run("run other --once-per 365d -- true").code, Some(0));
}

#[test]
fn whoever_loses_the_lead_leads_again() {
    let home = Home::new();
    let leader =
        home.start("lead k --ttl 2s", "echo $LOCK_HELD_FENCING_TOKEN >> terms; exec sleep 100");
    home.read("terms");
    let first = home.token("k");
    home.run(&format!("release k --force --yes --fencing-token {first}"));
    wait("it leads again", || home.read("terms").lines().count() == 2);
    leader.signal("-TERM");
    assert_eq!(leader.end().code, Some(143));
    let terms = home.read("terms");
    let (one, two) = terms.split_once('\n').unwrap();
    assert!(one == first && one.parse::<u64>().unwrap() < two.parse().unwrap(), "{terms}");
}

#[test]
fn a_command_can_use_the_terminal() {
    let home = Home::new();
    // The shell reads once more, so it has to have the terminal again.
    let text = r#""$PROGRAM" run k -- sh -c 'read a; echo got $a'; read b; echo then $b"#;
    let mut script = home.start_in_terminal("/bin/sh", text);
    script.press("one\ntwo\n");
    let ended = script.end();
    assert!(ended.out.contains("got one") && ended.out.contains("then two"), "{ended:?}");
}

#[test]
fn control_c_ends_the_script_around_it_too() {
    // A command that has read a line has the terminal. One that writes to a file does not get it.
    for (first, output) in [("read line", ""), (":", "> log")] {
        let home = Home::new();
        let text = format!(
            r#""$PROGRAM" run k -c '{first}; echo $$ > pid; exec sleep 100' {output}; echo > wrong"#
        );
        let mut script = home.start_in_terminal("/bin/bash", &text);
        script.press("\n");
        let process = home.read("pid");
        script.press(CONTROL_C);
        script.end();
        assert!(!is_alive(&process) && !home.path("wrong").exists(), "{text}");
        assert_eq!(home.run("run k --no-wait -- true").code, Some(0), "{text}");
    }
}

#[test]
fn control_c_ends_a_script_that_waits_for_the_lock() {
    for args in ["run k --forever -- true", "lead k -- true", "acquire k --forever --token-file b"]
    {
        let home = Home::new();
        assert_eq!(home.run("acquire k --ttl 10m --token-file a").code, Some(0));
        let text = format!(r#"sh -c 'echo $$ > pid; exec "$PROGRAM" {args}'; echo > wrong"#);
        let mut script = home.start_in_terminal("/bin/bash", &text);
        wait_for_handlers(&home.read("pid"));
        script.press(CONTROL_C);
        let ended = script.end();
        assert!(ended.out.contains("stopped while waiting"), "{args}: {ended:?}");
        assert!(!home.path("wrong").exists(), "{args}: it went on without the lock");
    }
}

#[test]
fn a_command_goes_on_after_the_end_of_its_terminal_if_it_was_told_so() {
    let home = Home::new();
    let mut nohup = std::process::Command::new("nohup");
    nohup.arg(env!("CARGO_BIN_EXE_lockctl"));
    nohup.args(["run", "k", "-c", "echo > began; sleep 0.5; echo done"]);
    nohup.env("HOME", home.0.path()).current_dir(home.0.path());
    let child =
        nohup.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    home.read("began");
    let running = support::Running(child);
    running.signal("-HUP");
    assert_eq!(running.end().out, "done\n");
}

#[test]
fn a_job_shows_who_runs_it() {
    let home = Home::new();
    let job = home
        .start("run nightly --once-per 7d --note backup@host-3", "echo > began; exec sleep 100");
    home.read("began");
    let listed = home.run("inspect nightly");
    assert!(listed.out.contains("backup@host-3"), "{listed:?}");
    job.signal("-TERM");
    assert_eq!(job.end().code, Some(143));
    assert_eq!(home.run("run nightly --once-per 7d -- true").code, Some(0), "it was not done");
}
