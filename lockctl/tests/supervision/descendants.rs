//! The command and its descendants do not outlive the lock.

use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP, SIGTERM};

use crate::host::{ESCAPEES, Host, binary, wait};

const ESCAPE: &str = "-c 'escape ready; exec stubborn command'";

/// Takes the lock next, and fails if the command or one of the escapees is still running.
const NEXT_HOLDER: &str = "lockctl run k --forever -c \
    '! grep -sE \"^State:.[^ZX]\" $(sed \"s|.*|/proc/&/status|\" command grouped detached orphaned) \
    | grep .'";

#[test]
fn time_limit_ends_descendants_in_other_groups_and_sessions() {
    let host = Host::new();
    let output = host.run(&format!("lockctl run k --at-most 5s --grace 100ms {ESCAPE}"), 76);
    assert!(output.contains("--at-most"), "{output}");
    assert_eq!(host.processes(), []);
}

#[test]
fn sigterm_ends_descendants_in_other_groups_and_sessions() {
    let host = Host::new();
    let mut holder =
        host.start("exec lockctl run k --grace 100ms -c 'escape ready; exec idle command'");
    host.process("command");
    holder.process().signal(SIGTERM);
    holder.end();
    host.assert_ended(&ESCAPEES);
}

#[test]
fn revocation_ends_every_descendant_even_if_the_command_is_stopped() {
    let host = Host::new();
    let mut holder = host.start(
        "exec lockctl run k --ttl 6s \
         -c 'echo $LOCK_HELD_FENCING_TOKEN > token; escape ready; exec stubborn command'",
    );
    host.process("command").signal(SIGSTOP);
    host.run("lockctl release k --force --yes --fencing-token $(cat token)", 0);
    holder.exits_with(76);
    host.assert_ended(&["command"]);
    host.assert_ended(&ESCAPEES);
}

#[test]
fn nested_command_ends_with_the_outer_lock() {
    let host = Host::new();
    let mut outer = host.start(
        "exec lockctl run a --ttl 6s \
         -c 'echo $LOCK_HELD_FENCING_TOKEN > token; exec lockctl run b -- stubborn inner'",
    );
    host.process("inner");
    host.run("lockctl release a --force --yes --fencing-token $(cat token)", 0);
    outer.exits_with(76);
    host.assert_ended(&["inner"]);
}

#[test]
fn nested_lockctl_that_is_left_behind_takes_its_descendants_with_it() {
    let host = Host::new();
    host.install("inner", "#!/bin/sh\ntrap '' TERM; lockctl run b -c 'escape ready; sleep 1000'");
    host.run("lockctl run a --kill-leftovers --grace 100ms -c 'inner & until [ -s ready ]; do sleep 0.05; done'", 0);
    wait("all processes have ended", || host.processes().is_empty());
}

#[test]
fn fatal_signal_to_lockctl_ends_every_descendant() {
    for signal in ["KILL", "ALRM", "ABRT", "PWR", "XCPU", "VTALRM", "IO", "RTMIN"] {
        let host = Host::new();
        let mut holder = host.start(&format!("ulimit -c 0; exec lockctl run k --ttl 10m {ESCAPE}"));
        host.process("command");
        host.run(&format!("kill -{signal} {}", holder.process().0), 0);
        assert_eq!(holder.end().code(), None, "{signal}");
        wait(&format!("all processes have ended after {signal}"), || host.processes().is_empty());
    }
}

/// This is what `timeout -s KILL` does.
#[test]
fn sigkill_to_the_callers_group_ends_every_descendant() {
    for start in [Host::start, Host::start_in_terminal] {
        let host = Host::new();
        let holder = start(&host, &format!("exec lockctl run k --ttl 10m {ESCAPE}"));
        let guardian = host.process("command").parent();
        guardian.wait_for_own_group();
        holder.process().group().signal(SIGKILL);
        wait("all processes have ended", || host.processes().is_empty());
    }
}

#[test]
fn command_ends_before_the_lease_of_a_stopped_lockctl_expires() {
    let host = Host::new();
    let redis = lock_harness::redis::Server::start();
    // A process that is stopped while it writes to a SQLite file would block the next holder.
    let on_redis =
        |script: &str| script.replace("lockctl", &format!("lockctl --url {}", redis.url()));
    let mut holder = host.start(&on_redis(&format!("exec lockctl run k --ttl 10s {ESCAPE}")));
    host.process("command");
    holder.process().signal(SIGSTOP);
    host.run(&on_redis(NEXT_HOLDER), 0);
    holder.process().signal(SIGCONT);
    let output = holder.exits_with(76);
    assert!(output.contains("the lock was lost: the lease was not renewed in time\n"), "{output}");
}

#[test]
fn command_ends_before_the_lease_expires_if_the_store_hangs() {
    let host = Host::new();
    let mut holder = host.start(&format!("exec lockctl run k --ttl 6s {ESCAPE}"));
    let command = host.process("command");
    // No renewal can take effect while this transaction is open.
    let file = rusqlite::Connection::open(host.path(".local/state/lockctl/locks.db")).unwrap();
    file.execute_batch("BEGIN IMMEDIATE").unwrap();
    wait("the command has ended", || !command.is_alive());
    file.execute_batch("COMMIT").unwrap();
    holder.exits_with(76);
    host.run(NEXT_HOLDER, 0);
}

#[test]
fn renewals_keep_the_command_running_beyond_its_ttl() {
    Host::new().run("lockctl run k --ttl 6s -- sleep 8", 0);
}

#[test]
fn lockctl_ends_every_descendant_if_the_guardian_is_killed() {
    let host = Host::new();
    // The first process is a child of `lockctl` too, but has nothing to do with the command.
    let mut holder = host.start(&format!("idle bystander & exec lockctl run k --ttl 10m {ESCAPE}"));
    host.process("command").parent().signal(SIGKILL);
    assert!(holder.exits_with(71).contains("guardian"));
    assert_eq!(host.processes(), [host.process("bystander")]);
    host.run("lockctl run k --no-wait -- true", 0);
}

#[test]
fn stopped_guardian_is_resumed() {
    let host = Host::new();
    let mut holder = host.start("exec lockctl run k -- idle command");
    host.process("command").parent().signal(SIGSTOP);
    holder.process().signal(SIGTERM);
    holder.dies_by(SIGTERM);
}

/// An orphaned guardian would stay a zombie in a container whose PID 1 does not reap.
#[test]
fn guardian_is_reaped_before_lockctl_exits() {
    let script = "for i in $(seq 20); do lockctl run k -c 'echo $PPID > guardian'; \
                  read guardian < guardian; if [ -e /proc/$guardian ]; then exit 1; fi; done";
    Host::new().run(script, 0);
}

/// Otherwise, `pkill -9 -f` would kill both processes that can clean up.
#[test]
fn guardian_is_not_named_after_lockctl_or_the_command() {
    let host = Host::new();
    let _holder = host.start("exec lockctl run k -- idle command");
    let guardian = host.process("command").parent();
    let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", guardian.0)).unwrap();
    assert_eq!(guardian.status("Name"), "lock-guardian");
    assert!(!arguments.contains("lockctl") && !arguments.contains("idle"), "{arguments}");
}

#[test]
fn failure_ends_leftovers_but_spares_daemons() {
    for start in [Host::start, Host::start_in_terminal] {
        let host = Host::new();
        let script = "exec lockctl run k --grace 100ms -c 'stubborn plain & escape ready; \
                      until [ -s plain ]; do sleep 0.05; done; exit 3'";
        start(&host, script).exits_with(3);
        host.assert_ended(&["plain", "grouped"]);
        assert!(host.process("detached").is_alive() && host.process("orphaned").is_alive());
    }
}

#[test]
fn lock_is_held_until_the_leftovers_have_ended() {
    let host = Host::new();
    let mut holder = host.start(
        "exec lockctl run k --kill-leftovers --grace 10m -c 'echo $$ > command; timeout 1h stubborn leftover & \
         until [ -s leftover ]; do sleep 0.05; done'",
    );
    let command = host.process("command");
    let leftover = host.process("leftover");
    wait("the command has ended", || !command.is_alive());
    host.run("lockctl run k --wait 1s -- true", 75);
    leftover.signal(SIGKILL);
    holder.exits_with(0);
}

#[test]
fn standby_starts_its_command_after_the_binary_was_deleted() {
    let host = Host::new();
    host.run(&format!("cp '{}' lockctl", binary().display()), 0);
    host.run("lockctl acquire k --ttl 10m --token-file token", 0);
    let mut standby = host.start("exec ./lockctl --local lead k -- true");
    standby.process().wait_for_handlers();
    host.run("rm lockctl; lockctl release k --token-file token", 0);
    standby.exits_with(0);
}
