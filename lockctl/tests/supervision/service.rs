//! What a service manager relies on: signals, exit statuses, outages and inherited state.

use lock_harness::redis;
use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};

use crate::host::{Host, wait};

/// A server with one worker. It logs the signals that it handles, and exits on SIGTERM with code 0
/// if its worker is unharmed.
const SERVER: &str = "#!/bin/sh
    idle worker &
    for signal in HUP USR1 USR2; do trap \"echo $signal > $signal\" $signal; done
    trap 'kill -KILL $!; wait $!; [ $? = 137 ]; exit' TERM
    echo $$ > server
    while :; do sleep 0.05; done";

#[test]
fn waits_for_a_store_that_starts_late() {
    let host = Host::new();
    let mut server = redis::Server::start();
    server.kill();
    let url = server.url();
    let mut waiters = [
        "lead a -- true",
        "run b --forever -- true",
        "run c --wait 10m -- true",
        "run d --once-per 365d -- true",
        "acquire e --forever --ttl 10m --token-file token",
    ]
    .map(|args| host.start(&format!("exec lockctl --url {url} {args}")));
    waiters.iter_mut().for_each(|waiter| waiter.wait_for("waiting for the store"));
    server.start_again();
    waiters.iter_mut().for_each(|waiter| drop(waiter.exits_with(0)));
}

#[test]
fn waits_for_a_store_that_goes_away() {
    let host = Host::new();
    let mut server = redis::Server::start();
    let lockctl = format!("exec lockctl --url {}", server.url());
    host.run(&format!("{lockctl} acquire k --ttl 10m --token-file token"), 0);
    let mut waiters = ["--forever", "--wait 10m"]
        .map(|wait| host.start(&format!("{lockctl} run k {wait} -- true")));
    waiters.iter_mut().for_each(|waiter| waiter.wait_for("waiting"));
    server.take_down();
    waiters.iter_mut().for_each(|waiter| waiter.wait_for("waiting for the store"));
    server.start_again();
    // A waiter that finds the key gone cannot tell that the server has kept its data.
    wait("both have seen the holder again", || server.command("PUBSUB CHANNELS").starts_with("*2"));
    host.run(&format!("{lockctl} release k --token-file token"), 0);
    waiters.iter_mut().for_each(|waiter| drop(waiter.exits_with(0)));
}

#[test]
fn waits_for_the_store_no_longer_than_asked() {
    let host = Host::new();
    let port = lock_harness::Port::reserve();
    let lockctl = format!("exec lockctl --url redis://127.0.0.1:{}", port.number());
    for args in ["", "--no-wait", "--at-least 1h", "--once-per 1h --no-wait"] {
        let output = host.run(&format!("{lockctl} run k {args} -- true"), 69);
        assert!(!output.contains("waiting"), "{args}: {output}");
    }
    host.run(&format!("{lockctl} run k --wait 1s -- true"), 69);
    host.run("lockctl --url nosuch://host lead k -- true", 78);

    let mut standby = host.start(&format!("{lockctl} lead k -- true"));
    standby.wait_for("waiting for the store");
    standby.process().signal(SIGTERM);
    standby.dies_by(SIGTERM);
}

#[test]
fn reload_signals_reach_only_the_command() {
    let host = Host::new();
    host.install("server", SERVER);
    // A reload must not start the grace period either.
    let leader = host.start("exec lockctl --local lead k --grace 1ms -- server");
    host.process("server");
    let worker = host.process("worker");
    for signal in [SIGHUP, SIGUSR1, SIGUSR2] {
        leader.process().signal(signal);
        host.read(&signal.as_str()[3..]);
    }
    assert!(worker.is_alive());
}

#[test]
fn sigterm_can_be_left_to_the_command() {
    let host = Host::new();
    host.install("server", SERVER);
    let mut leader = host.start("exec lockctl --local lead k --signal-to command -- server");
    let _ = (host.process("server"), host.process("worker"));
    leader.process().signal(SIGTERM);
    leader.exits_with(0);
}

#[test]
fn sigterm_reaches_every_descendant_by_default() {
    let host = Host::new();
    // The command waits for its descendants, so it exits only if they receive the signal too.
    let mut holder = host.start(
        "exec lockctl run k -c 'idle plain & timeout 1h idle grouped & setsid idle detached & \
         trap \"\" TERM; echo > ready; wait; exit 3'",
    );
    let _ = ["plain", "grouped", "detached", "ready"].map(|name| host.read(name));
    holder.process().signal(SIGTERM);
    holder.exits_with(3);
}

#[test]
fn reload_signals_do_not_end_a_standby() {
    let host = Host::new();
    host.run("lockctl acquire k --ttl 10m --token-file token", 0);
    let mut standby = host.start("exec lockctl --local lead k -- true");
    standby.process().wait_for_handlers();
    [SIGHUP, SIGUSR1, SIGUSR2].into_iter().for_each(|signal| standby.process().signal(signal));
    host.run("lockctl release k --token-file token", 0);
    standby.exits_with(0);
}

#[test]
fn grace_period_after_a_signal_ends_in_sigkill() {
    let host = Host::new();
    let mut holder = host.start("exec lockctl run k --grace 200ms -- stubborn command");
    host.process("command");
    holder.process().signal(SIGTERM);
    holder.exits_with(137);
    host.run("lockctl run k --no-wait -- true", 0);
}

/// systemd counts exit code 143 as a failure, but not termination by SIGTERM.
#[test]
fn lockctl_terminates_by_the_signal_that_stopped_it() {
    for signal in [SIGTERM, SIGINT] {
        let host = Host::new();
        let mut leader = host.start("exec lockctl --local lead k -- idle command");
        host.process("command");
        let mut standby = host.start("exec lockctl run k --forever -- touch wrong");
        standby.process().wait_for_handlers();
        for running in [&mut standby, &mut leader] {
            running.process().signal(signal);
            running.dies_by(signal);
        }
        assert!(!host.path("wrong").exists());
        host.run("lockctl run k --no-wait -- true", 0);
    }
}

#[test]
fn command_can_signal_lockctl_as_its_parent() {
    let host = Host::new();
    host.start("exec lockctl --local lead k -c 'kill $PPID; exec sleep 1000'").dies_by(SIGTERM);
}

#[test]
fn sigquit_is_forwarded_without_a_core_dump_of_lockctl() {
    let host = Host::new();
    let mut holder = host.start("ulimit -c 0; exec lockctl run k -- idle command");
    host.process("command");
    holder.process().signal(SIGQUIT);
    holder.exits_with(131);
}

/// This is how systemd stops a unit by default.
#[test]
fn sigterm_to_every_process_is_a_clean_stop() {
    let host = Host::new();
    let mut leader = host.start("exec lockctl --local lead k -- idle command");
    let command = host.process("command");
    for process in [leader.process(), command.parent(), command] {
        // By now, the process may have ended.
        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(process.0), SIGTERM);
    }
    leader.dies_by(SIGTERM);
}

#[test]
fn leader_that_loses_the_lock_leads_again() {
    let host = Host::new();
    let mut leader = host.start(
        "exec lockctl --local lead k --ttl 6s -c 'echo $LOCK_HELD_FENCING_TOKEN >> terms; exec sleep 1000'",
    );
    let first = host.read("terms");
    host.run(&format!("lockctl release k --force --yes --fencing-token {first}"), 0);
    wait("it leads again", || host.read("terms").lines().count() == 2);
    leader.process().signal(SIGTERM);
    leader.dies_by(SIGTERM);
    let tokens: Vec<u64> = host.read("terms").lines().map(|line| line.parse().unwrap()).collect();
    assert!(tokens[0] < tokens[1], "{tokens:?}");
}

#[test]
fn ignored_signals_stay_ignored() {
    let host = Host::new();
    let mut holder = host.start("exec nohup lockctl run k -- idle command");
    let command = host.process("command");
    holder.process().signal(SIGHUP);
    command.signal(SIGHUP);
    holder.process().signal(SIGTERM);
    holder.dies_by(SIGTERM);
}

#[test]
fn works_if_the_parent_ignores_sigchld_and_blocks_signals() {
    let host = Host::new();
    host.run("env --ignore-signal=CHLD lockctl run k -c 'exit 7'", 7);
    let mut holder = host.start("exec env --block-signal lockctl run k -- idle command");
    host.process("command");
    holder.process().signal(SIGTERM);
    holder.dies_by(SIGTERM);
}

#[test]
fn command_inherits_the_callers_descriptors_and_no_others() {
    let host = Host::new();
    let list = "ls /proc/self/fd 7> extra";
    assert_eq!(host.run(&format!("lockctl run k -- {list} 2> errors"), 0), host.run(list, 0));
}

#[test]
fn command_has_the_default_action_for_sigpipe() {
    Host::new().run("lockctl run k -c 'kill -PIPE $$'", 141);
}

#[test]
fn script_without_an_interpreter_line_is_run_by_the_shell() {
    let host = Host::new();
    host.install("plain", "echo \"$1\" > argument; exit 5");
    host.run("lockctl run k -- plain 'a  $b'", 5);
    assert_eq!(host.read("argument"), "a  $b");
}

#[test]
fn long_command_line_arrives_intact() {
    let host = Host::new();
    host.run("lockctl run k -- sh -c 'echo $# > count' sh $(seq 50000)", 0);
    assert_eq!(host.read("count"), "50000");
}

#[test]
fn store_urls_can_be_removed_from_the_environment() {
    let host = Host::new();
    let variables = "LOCK_A_URL=sqlite://$PWD/a.db LOCK_B_URL_FILE=b DATABASE_URL=kept";
    let run = |flag| {
        let lockctl = format!("{variables} lockctl --provider a run k {flag} -- env");
        host.run(&format!("echo sqlite://$PWD/b.db > b; {lockctl}"), 0)
    };
    let kept = run("");
    let removed = run("--unset-urls");
    for name in ["LOCK_A_URL=", "LOCK_B_URL_FILE="] {
        assert!(kept.contains(name) && !removed.contains(name), "{kept}\n{removed}");
    }
    assert!(removed.contains("DATABASE_URL=kept") && removed.contains("LOCK_HELD_KEY=k"));
}

#[test]
fn zero_time_limit_is_rejected() {
    let host = Host::new();
    assert!(host.run("lockctl run k --at-most 0s -- touch wrong", 64).contains("--at-most"));
    assert!(!host.path("wrong").exists());
}
