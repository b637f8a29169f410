//! How the processes that outlive the command are told to end, and what the user hears of it.

use nix::sys::signal::Signal::{SIGKILL, SIGTERM, SIGUSR1};

use crate::host::{Host, wait};

/// Logs the signals that it gets, and starts a cleanup after SIGTERM.
const SERVER: &str = "#!/bin/sh
    trap 'echo TERM >> log; idle cleanup &' TERM; trap 'echo USR1 >> log' USR1; echo $$ > server
    while :; do sleep 0.05; done";

#[test]
fn server_below_a_shell_gets_one_sigterm_and_as_long_as_it_needs() {
    let host = Host::new();
    host.install("server", SERVER);
    let mut holder = host.start("exec lockctl run k -c 'server & wait'");
    let server = host.process("server");
    holder.process().signal(SIGTERM);
    let cleanup = host.process("cleanup");
    // This outlasts the default grace period for leftovers.
    std::thread::sleep(std::time::Duration::from_secs(11));
    server.signal(SIGUSR1);
    wait("the server has handled its signals", || host.read("log").contains("USR1"));
    assert_eq!(host.read("log"), "TERM\nUSR1");
    assert!(cleanup.is_alive());
    // Its orphan is ended in turn.
    server.signal(SIGKILL);
    holder.end();
    assert_eq!(host.processes(), []);
}

#[test]
fn ending_a_leftover_prints_a_warning() {
    let host = Host::new();
    let run = |program: &str| {
        let script = format!("{program} {program} & until [ -s {program} ]; do sleep 0.05; done");
        let grace = if program == "stubborn" { "100ms" } else { "10m" };
        host.run(
            &format!("lockctl --quiet run k --kill-leftovers --grace {grace} -c '{script}'"),
            0,
        )
    };
    assert!(run("idle").contains("warning: ended processes that the command left running"));
    assert!(run("stubborn").contains("warning: killed processes"));
    assert_eq!(host.run("lockctl --quiet run k -c 'true & wait'", 0), "");
}

#[test]
fn setsid_waits_for_its_job_with_and_without_a_terminal() {
    for start in [Host::start, Host::start_in_terminal] {
        start(&Host::new(), "exec lockctl run k -- setsid sh -c 'exit 3'").exits_with(3);
    }
}

#[test]
fn daemon_is_spared_if_the_command_has_survived_ctrl_c() {
    let host = Host::new();
    let mut session = host.start_in_terminal(
        "exec lockctl run k -c 'trap \"echo > survived\" INT; setsid idle daemon & echo > ready; \
         until [ -s survived -a -s finish ]; do sleep 0.05; done; exit 0'",
    );
    let daemon = host.process("daemon");
    host.read("ready");
    session.press("\x03");
    host.read("survived");
    std::fs::write(host.path("finish"), "\n").unwrap();
    session.exits_with(0);
    assert!(daemon.is_alive());
}
