//! `lockctl` as PID 1, and without a usable `/proc`.

use nix::sys::signal::Signal::{SIGKILL, SIGTERM};

use crate::host::{Host, Process, Running, wait};

const PID_NAMESPACE: &str = "exec unshare --map-root-user --pid --fork --kill-child";

/// Waits for the child of `unshare`, which is PID 1 in its namespace.
fn init(host: &Host, unshare: &Running) -> Process {
    let is_child = |one: &Process| one.status("PPid") == unshare.process().0.to_string();
    wait("the namespace exists", || host.processes().iter().any(is_child));
    host.processes().into_iter().find(is_child).unwrap()
}

#[test]
#[ignore = "needs user namespaces"]
fn pid_1_reaps_orphans_and_stops_on_sigterm() {
    let host = Host::new();
    let mut unshare = host.start(&format!(
        "{PID_NAMESPACE} --mount-proc lockctl --local lead k -c 'for i in $(seq 50); do \
         (true & echo $! >> orphans); done; \
         for i in $(cat orphans); do while [ -e /proc/$i ]; do sleep 0.05; done; done; \
         exec idle reaped'"
    ));
    host.read("reaped");
    init(&host, &unshare).signal(SIGTERM);
    unshare.exits_with(143);
    host.run("lockctl run k --no-wait -- true", 0);
}

/// Such orphans come from `docker exec` and from probes.
#[test]
#[ignore = "needs user namespaces"]
fn every_subcommand_acts_as_init() {
    for args in ["watch k", "--local lead k -- true"] {
        let host = Host::new();
        host.run("lockctl acquire k --ttl 10m --note holder --token-file token", 0);
        let mut unshare = host.start(&format!(
            "{PID_NAMESPACE} --mount-proc sh -c '(idle orphan &); exec lockctl {args}'"
        ));
        unshare.wait_for("holder");
        host.read("orphan");
        let init = init(&host, &unshare);
        let is_orphan = |one: &Process| one.status("PPid") == init.0.to_string();
        let orphan = host.processes().into_iter().find(is_orphan).unwrap();
        orphan.signal(SIGKILL);
        wait("the orphan is reaped", || orphan.status("State").is_empty());
        init.signal(SIGTERM);
        unshare.exits_with(143);
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn leftovers_are_awaited_or_killed_without_a_usable_proc() {
    // SQLite needs `/proc` for the boot ID.
    let server = lock_harness::redis::Server::start();
    let lockctl = format!("lockctl --url {}", server.url());
    let killed = "run k --kill-leftovers --grace 100ms -c \"stubborn leftover & \
                  until [ -s leftover ]; do sleep 0.05; done\" && ! kill -0 $(cat leftover)";
    let awaited = "run k -c \"(sleep 1; touch finished) &\" && test -e finished";
    let hidden = "exec unshare --map-root-user --mount sh -c 'mount -t tmpfs none /proc &&";
    // Without `--mount-proc`, `/proc` describes another namespace.
    for prefix in [hidden, &format!("{PID_NAMESPACE} sh -c '")] {
        for script in [killed, awaited] {
            Host::new().run(&format!("{prefix} {lockctl} {script}'"), 0);
        }
    }
}

/// With `hidepid`, `/proc` hides a process that has capabilities from its own user.
#[test]
#[ignore = "needs user namespaces"]
fn hidden_processes_are_ended() {
    for start in [Host::start, Host::start_in_terminal] {
        for (command, code) in [
            ("--at-most 3s -- hidden", 76),
            ("--kill-leftovers -c 'hidden & until [ -s hidden ]; do sleep 0.05; done'", 0),
        ] {
            let host = Host::new();
            host.install("hidden", "#!/bin/sh\nmount -t tmpfs none /proc/$$ && exec idle hidden");
            let script = format!("exec unshare --map-root-user --mount lockctl run k {command}");
            start(&host, &script).exits_with(code);
            host.assert_ended(&["hidden"]);
        }
    }
}
