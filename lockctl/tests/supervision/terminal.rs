//! In a terminal, a command behaves as it does under `flock`.

use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGTERM};

use crate::host::{ESCAPEES, Host, Running, wait};

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";

/// Starts a shell with job control.
fn shell(host: &Host) -> Running {
    let mut shell = host.start_in_terminal("PS1='ready> ' exec bash --norc --noediting -ib");
    shell.wait_for("ready> ");
    shell
}

#[test]
fn command_and_then_its_caller_can_read_the_terminal() {
    let host = Host::new();
    let mut script =
        host.start_in_terminal("lockctl run k -c 'read a; echo got $a'; read b; echo then $b");
    script.press("one\ntwo\n");
    let output = script.exits_with(0);
    assert!(output.contains("got one") && output.contains("then two"), "{output}");
}

/// A pager handles SIGTSTP in order to restore the terminal, and hangs if SIGSTOP overtakes that.
#[test]
fn ctrl_z_leaves_it_to_a_pager_to_stop_itself() {
    let host = Host::new();
    host.install(
        "pager",
        "#!/bin/sh\ntrap '' TSTP; echo $$ > pager; read a < /dev/tty; echo $a > a",
    );
    let mut shell = shell(&host);
    shell.press("lockctl run k -c 'echo $PPID > parent; exec idle command' | pager\n");
    let command = host.process("command");
    let pager = host.process("pager");
    let mut lockctl = host.process("parent");
    if lockctl.status("Name") != "lockctl" {
        lockctl = lockctl.parent();
    }
    shell.press(CTRL_Z);
    wait("the command and lockctl are stopped", || command.is_stopped() && lockctl.is_stopped());
    assert!(!pager.is_stopped());
    shell.press("q\n");
    assert_eq!(host.read("a"), "q");
}

#[test]
fn pager_can_read_the_terminal_after_a_password_prompt() {
    let host = Host::new();
    host.install(
        "pager",
        "#!/bin/sh\nread password; read key < /dev/tty; echo $password $key > seen",
    );
    let mut shell = shell(&host);
    shell.press("lockctl run k -c 'echo > asks; read a < /dev/tty; echo $a; sleep 1000' | pager\n");
    host.read("asks");
    shell.press("secret\nq\n");
    assert_eq!(host.read("seen"), "secret q");
}

#[test]
fn background_job_that_reads_stops_until_it_is_brought_to_the_foreground() {
    let host = Host::new();
    let mut shell = shell(&host);
    shell.press("lockctl run k -c 'echo $$ > command; read a; echo $a > a' &\n");
    shell.wait_for("Stopped");
    shell.press("fg\n");
    let command = host.process("command");
    wait("the command continues", || !command.is_stopped());
    shell.press("typed\n");
    assert_eq!(host.read("a"), "typed");
}

#[test]
fn ctrl_z_and_fg_apply_to_every_command_of_a_job() {
    let host = Host::new();
    let mut shell = shell(&host);
    shell.press("printf '%s\\n' a b c d e | xargs -P5 -I@ lockctl run @ --ttl 10m -- idle @\n");
    let commands = ["a", "b", "c", "d", "e"].map(|name| host.process(name));
    shell.press(CTRL_Z);
    shell.wait_for("Stopped");
    wait("all commands are stopped", || commands.iter().all(|command| command.is_stopped()));
    shell.press("fg\n");
    wait("all commands continue", || commands.iter().all(|command| !command.is_stopped()));
    assert!(commands.iter().all(|command| command.is_alive()));
}

#[test]
fn sigtstp_to_lockctl_does_not_stop_its_caller() {
    let host = Host::new();
    host.install(
        "parent",
        "#!/bin/sh\nlockctl run k -- idle command & echo $! > lockctl; idle caller",
    );
    let mut shell = shell(&host);
    shell.press("parent\n");
    let [lockctl, caller, _] = ["lockctl", "caller", "command"].map(|name| host.process(name));
    lockctl.signal(nix::sys::signal::SIGTSTP);
    wait("lockctl is stopped", || lockctl.is_stopped());
    // A stopped process would not act on this.
    caller.signal(SIGTERM);
    wait("the caller has ended", || !caller.is_alive());
}

#[test]
fn suspended_job_is_killed_when_its_lease_runs_out() {
    let host = Host::new();
    let mut shell = shell(&host);
    shell.press("lockctl run k --ttl 6s -c 'escape ready; exec stubborn command'\n");
    host.process("command");
    shell.press(CTRL_Z);
    shell.wait_for("Stopped");
    for name in ESCAPEES.into_iter().chain(["command"]) {
        wait(&format!("`{name}` has ended"), || !host.process(name).is_alive());
    }
    shell.press("fg; echo $? > code\n");
    assert_eq!(host.read("code"), "76");
}

/// Under `ssh -t` or `docker run -it`, no shell could resume the job.
#[test]
fn ctrl_z_is_ignored_without_a_job_control_shell() {
    let host = Host::new();
    let mut session = host.start_in_terminal("exec lockctl run k -c 'echo $$ > command; read a'");
    let guardian = host.process("command").parent();
    guardian.wait_for_own_group();
    session.press(CTRL_Z);
    session.press("\n");
    session.exits_with(0);
}

/// Many programs treat a second SIGINT as an order to exit without cleaning up.
#[test]
fn ctrl_c_reaches_the_command_once_and_starts_no_grace_period() {
    let host = Host::new();
    host.install(
        "counter",
        "#!/bin/sh\ntrap 'echo INT >> log' INT; trap 'echo USR1 >> log' USR1; echo $$ > command
         while :; do sleep 1000 & wait $!; kill $!; done",
    );
    let mut session = host.start_in_terminal("exec lockctl run k --grace 1ms -- counter");
    let lockctl = session.process();
    host.process("command");
    // A forwarded signal proves that lockctl knows about the command, and has forwarded any earlier
    // signals.
    let mut expected = Vec::new();
    let mut expect = |line| {
        expected.push(line);
        wait("the signal is logged", || host.read("log").lines().count() >= expected.len());
        assert_eq!(host.read("log"), expected.join("\n"));
    };
    let guardian = host.process("command").parent();
    guardian.wait_for_own_group();
    lockctl.signal(nix::sys::signal::SIGUSR1);
    expect("USR1");
    for _ in 0..5 {
        session.press(CTRL_C);
        expect("INT");
        lockctl.signal(nix::sys::signal::SIGUSR1);
        expect("USR1");
    }
}

#[test]
fn sigint_from_another_process_is_forwarded() {
    let host = Host::new();
    let mut session = host.start_in_terminal("exec lockctl run k -- idle command");
    host.process("command");
    session.process().signal(SIGINT);
    session.dies_by(SIGINT);
}

#[test]
fn ctrl_c_ends_the_enclosing_script() {
    // `timeout` leaves the foreground process group, so the terminal's signal does not reach it.
    for command in ["idle command", "idle command > log", "timeout 1h idle command"] {
        let host = Host::new();
        let script = format!("exec bash -c 'lockctl run k -- {command}; echo > wrong'");
        let mut script = host.start_in_terminal(&script);
        host.process("command");
        script.press(CTRL_C);
        script.end();
        host.assert_ended(&["command"]);
        assert!(!host.path("wrong").exists(), "{command}");
        host.run("lockctl run k --no-wait -- true", 0);
    }
}

#[test]
fn ctrl_c_ends_a_script_that_waits_for_the_lock() {
    for args in [
        "run k --forever -- true",
        "--local lead k -- true",
        "acquire k --forever --ttl 10m --token-file b",
    ] {
        let host = Host::new();
        host.run("lockctl acquire k --ttl 10m --token-file a", 0);
        host.install("waiter", &format!("#!/bin/sh\necho $$ > waiter; exec lockctl {args}"));
        let mut script = host.start_in_terminal("exec bash -c 'waiter; echo > wrong'");
        host.process("waiter").wait_for_handlers();
        script.press(CTRL_C);
        script.end();
        script.wait_for("stopped while waiting");
        assert!(!host.path("wrong").exists(), "{args}: the script continued without the lock");
    }
}

#[test]
fn closing_the_terminal_ends_a_leader_and_a_standby() {
    let host = Host::new();
    let mut leader = host.start_in_terminal("exec lockctl --local lead k -- idle command");
    host.process("command");
    let mut standby = host.start_in_terminal("exec lockctl --local lead k -- true");
    standby.wait_for("waiting");
    for session in [&mut standby, &mut leader] {
        session.close_terminal();
        session.dies_by(SIGHUP);
    }
    host.run("lockctl run k --no-wait -- true", 0);
}
