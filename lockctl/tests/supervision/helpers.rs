//! The background processes of a successful command may finish its work.

use nix::sys::signal::Signal::{SIGINT, SIGKILL, SIGTERM};

use crate::host::Host;

const LEAVES_TWO: &str =
    "-c 'idle helper & setsid idle daemon & until [ -s helper -a -s daemon ]; do sleep 0.05; done'";

#[test]
fn lock_is_held_until_the_helpers_have_finished() {
    let host = Host::new();
    let mut holder =
        host.start(&format!("exec lockctl -q run k --local --occurrence 1 {LEAVES_TWO}"));
    let helper = host.process("helper");
    holder.wait_for(&format!("left running (sleep {})", helper.0));
    host.run("lockctl run k --no-wait -- true", 75);

    helper.signal(SIGKILL);
    assert_eq!(holder.exits_with(0).lines().count(), 1);
    assert!(host.process("daemon").is_alive());
    host.run("lockctl run k --local --occurrence 1 -- false", 0);
}

#[test]
fn run_fails_if_its_helpers_are_cut_short() {
    for limit in ["--at-most 10s", ""] {
        let host = Host::new();
        let mut holder =
            host.start(&format!("exec lockctl run k --local --occurrence 1 {limit} {LEAVES_TWO}"));
        if limit.is_empty() {
            holder.wait_for("left running");
            holder.process().signal(SIGTERM);
            holder.dies_by(SIGTERM);
        } else {
            holder.exits_with(76);
        }
        assert!(holder.output().contains("background processes"));
        assert_eq!(host.processes(), [host.process("daemon")]);
        // Only a run that a signal has stopped is worth repeating.
        host.run(
            "lockctl run k --local --occurrence 1 -c 'exit 3'",
            if limit.is_empty() { 3 } else { 76 },
        );
    }
}

/// The shell has set its background processes to ignore Ctrl-C.
#[test]
fn ctrl_c_ends_the_wait() {
    let host = Host::new();
    let mut session = host.start_in_terminal(&format!("exec lockctl run k {LEAVES_TWO}"));
    session.wait_for("left running");
    session.press("\x03");
    session.dies_by(SIGINT);
    host.assert_ended(&["helper"]);
}

#[test]
fn close_releases_the_lock_and_leaves_the_helpers_running() {
    for option in ["-o", "--close --occurrence 1"] {
        let host = Host::new();
        assert_eq!(host.run(&format!("lockctl --local run k {option} {LEAVES_TWO}"), 0), "");
        host.run("lockctl run k --no-wait -- true", 0);
        assert!(host.process("helper").is_alive() && host.process("daemon").is_alive());
        host.run("lockctl --local run k --occurrence 1 -- false", (option == "-o").into());
    }
}

#[test]
fn close_spares_nothing_after_a_failure_a_limit_or_a_stop() {
    for (options, ending, code) in [
        ("", "exit 3", 3),
        ("--at-most 5s", "wait", 76),
        ("--signal-to command", r#"trap "exit 0" TERM; kill $PPID; wait"#, 0),
    ] {
        let host = Host::new();
        let script = format!("idle helper & until [ -s helper ]; do sleep 0.05; done; {ending}");
        host.run(&format!("lockctl run k --close {options} -c '{script}'"), code);
        assert_eq!(host.processes(), []);
    }
}

#[test]
fn close_is_refused_where_it_makes_no_sense() {
    let host = Host::new();
    for args in ["lead k -o", "run k -o --kill-leftovers", "cron k @daily -o --kill-leftovers"] {
        host.run(&format!("lockctl --local {args} -- true"), 64);
    }
}

#[test]
fn leader_does_not_wait() {
    let host = Host::new();
    host.run(&format!("lockctl --local lead k {LEAVES_TWO}"), 0);
    host.assert_ended(&["helper"]);
}
