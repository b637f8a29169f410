//! `lockctl run`: arguments, streams, exit codes and variables. `supervision` covers signals.

use std::fs;
use std::io::Write as _;
use std::process::Stdio;

use lock_harness::{Proxy, redis};

use crate::support::{Ended, Home};

#[test]
fn arguments_are_not_interpreted_by_a_shell() {
    let home = Home::new();
    let args = ["run", "k", "--", "printf", "%s|", "a b", "$HOME", "*", "--ttl", ""];
    let ended = Ended::from(home.lockctl(args).output().unwrap());
    assert_eq!((ended.code, &*ended.out, &*ended.err), (Some(0), "a b|$HOME|*|--ttl||", ""));
}

#[test]
fn command_inherits_standard_input_and_output() {
    let home = Home::new();
    let mut command = home.lockctl(["run", "k", "--", "cat"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"hello").unwrap();
    assert_eq!(Ended::from(child.wait_with_output().unwrap()).out, "hello");
}

#[test]
fn exit_code_identifies_the_outcome() {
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
fn held_key_has_a_dedicated_exit_code() {
    let home = Home::new();
    let holder = home.start("run k --note backup@host-3", "echo > began; exec sleep 100");
    home.read("began");
    let busy = home.run("run k --no-wait -- true");
    assert_eq!(busy.code, Some(75), "{busy:?}");
    assert_eq!(home.run("run k --wait 100ms -- true").code, Some(75));
    assert_eq!(home.run("run k --no-wait -E 1 -- true").code, Some(1));
    holder.signal("-TERM");
    holder.end();
    assert_eq!(home.run("run k --no-wait -- true").code, Some(0));
}

#[test]
fn environment_describes_the_lock_without_secrets() {
    let home = Home::new();
    let ended = home.run("run jobs/nightly --permits 2 -- env");
    for name in
        ["KEY=jobs/nightly", "FENCING_TOKEN=", "OWNER=#", "SEAT=0", "PROVIDER=sqlite", "LOCAL=1"]
    {
        assert!(ended.out.contains(&format!("LOCK_HELD_{name}")), "{name}: {ended:?}");
    }
    assert_eq!(ended.out.matches("LOCK_").count(), 6, "{ended:?}");
}

#[test]
fn job_runs_once_per_period() {
    let home = Home::new();
    let job = || home.run("run nightly --local --once-per 365d -- echo done");
    assert_eq!(job().out, "done\n");
    let again = job();
    assert!(again.code == Some(0) && again.out.is_empty(), "{again:?}");
    assert!(again.err.contains("done already"), "{again:?}");
    let soon = || home.run("run often --at-least 1h -- echo done");
    assert_eq!(soon().out, "done\n");
    assert!(soon().err.contains("less than 1 h ago"));
    // A failed run is not recorded.
    assert_eq!(home.run("run other --local --once-per 365d -- false").code, Some(1));
    assert_eq!(home.run("run other --local --once-per 365d -- true").code, Some(0));
}

#[test]
fn running_job_shows_its_holder() {
    let home = Home::new();
    let job = home.start(
        "run nightly --local --once-per 7d --note backup@host-3",
        "echo > began; exec sleep 100",
    );
    home.read("began");
    let listed = home.run("inspect nightly");
    assert!(listed.out.contains("backup@host-3"), "{listed:?}");
    job.signal("-TERM");
    assert_eq!(job.end().code, None, "it terminates by the signal");
    assert_eq!(
        home.run("run nightly --local --once-per 7d -- true").code,
        Some(0),
        "it was not recorded"
    );
}

#[test]
fn release_that_exceeds_the_request_timeout_is_reported() {
    let home = Home::new();
    let server = redis::Server::start();
    let proxy = Proxy::to(server.port);
    let url = format!("redis://127.0.0.1:{}?connect_timeout=60s", proxy.port);
    let options = format!("--url {url} --request-timeout 1100ms run k --ttl 10m");
    let running = home.start(&options, "echo > started; until [ -e end ]; do sleep 0.05; done");
    home.read("started");
    proxy.mute(true);
    fs::write(home.path("end"), "").unwrap();
    running.end().assert(0, "the key may stay locked for about").assert(0, "within 1.1s");
}
