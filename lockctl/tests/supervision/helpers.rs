//! The background processes of a successful command may finish its work.

use nix::sys::signal::Signal::{SIGINT, SIGKILL, SIGTERM};

use crate::host::Host;

const LEAVES_TWO: &str =
    "-c 'idle helper & setsid idle daemon & until [ -s helper -a -s daemon ]; do sleep 0.05; done'";

#[test]
fn lock_is_held_until_the_helpers_have_finished() {
    let host = Host::new();
    let mut holder = host.start(&format!("exec lockctl -q run k --occurrence 1 {LEAVES_TWO}"));
    let helper = host.process("helper");
    holder.wait_for(&format!("left running (sleep {})", helper.0));
    host.run("lockctl run k --no-wait -- true", 75);

    helper.signal(SIGKILL);
    assert_eq!(holder.exits_with(0).lines().count(), 1);
    assert!(host.process("daemon").is_alive());
    host.run("lockctl run k --occurrence 1 -- false", 0);
}

#[test]
fn run_fails_if_its_helpers_are_cut_short() {
    for limit in ["--at-most 10s", ""] {
        let host = Host::new();
        let mut holder =
            host.start(&format!("exec lockctl run k --occurrence 1 {limit} {LEAVES_TWO}"));
        if limit.is_empty() {
            holder.wait_for("left running");
            holder.process().signal(SIGTERM);
            holder.dies_by(SIGTERM);
        } else {
            holder.exits_with(76);
        }
        assert!(holder.output().contains("background processes"));
        assert_eq!(host.processes(), [host.process("daemon")]);
        host.run("lockctl run k --occurrence 1 -c 'exit 3'", 3);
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
fn leader_does_not_wait() {
    let host = Host::new();
    host.run(&format!("lockctl --local lead k {LEAVES_TWO}"), 0);
    host.assert_ended(&["helper"]);
}
