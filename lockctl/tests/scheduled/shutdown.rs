//! Jobs that finish during a shutdown.

use nix::sys::signal::Signal::{SIGINT, SIGKILL, SIGTERM, SIGWINCH};

use crate::host::{Running, wait};
use crate::{Site, assert_contains};

/// A script whose step would die of SIGTERM, which the script does not notice. It writes `heard`
/// on SIGWINCH, and the step writes `finished` once `go` exists.
pub(crate) const FINISHES: &str = r#"trap "echo > heard" WINCH
    env --default-signal sh -c "echo > ready; until [ -e go ]; do sleep 0.05; done; echo > finished" &
    until wait; do :; done"#;

/// Sends SIGTERM during [`FINISHES`], and lets the step finish once that has been dealt with.
pub(crate) fn let_finish(site: &Site, lockctl: &Running) {
    site.read("ready");
    lockctl.process().signal(SIGTERM);
    // Signals are forwarded in order, so this one shows that the first has had its effect.
    wait("SIGTERM is delivered", || lockctl.process().status("ShdPnd").bytes().all(|b| b == b'0'));
    lockctl.process().signal(SIGWINCH);
    wait("the script has heard", || site.path("heard").exists() || !lockctl.process().is_alive());
    std::fs::write(site.path("go"), "").unwrap();
}

#[track_caller]
fn assert_done(site: &Site, is_done: bool) {
    site.lockctl("run k --occurrence a -- false", (!is_done).into());
}

#[test]
fn steps_of_a_job_that_ignores_sigterm_do_not_receive_it() {
    let site = Site::new();
    let mut run = site.spawn(&format!(r#"run k --occurrence a -c 'trap "" TERM; {FINISHES}'"#));
    let_finish(&site, &run);
    run.exits_with(0);
    assert!(site.path("finished").exists());
    assert_done(&site, true);
}

#[test]
fn other_commands_and_other_signals_are_still_forwarded() {
    for (args, signal) in
        [("run k", SIGTERM), ("lead k", SIGTERM), ("run k --occurrence a", SIGINT)]
    {
        let site = Site::new();
        let script = r#"trap "" TERM INT; env --default-signal idle step; exit 0"#;
        let mut run = site.spawn(&format!("{args} -c '{script}'"));
        site.process("step");
        run.process().signal(signal);
        run.exits_with(0);
    }
}

#[test]
fn exit_code_decides_if_no_signal_is_forwarded() {
    for code in [0, 3] {
        let site = Site::new();
        let args = format!("run k --occurrence a --signal-to none -c '{FINISHES}; exit {code}'");
        let mut run = site.spawn(&args);
        let_finish(&site, &run);
        run.exits_with(code);
        assert!(site.path("finished").exists());
        assert_done(&site, code == 0);
    }
}

#[test]
fn cron_records_the_exit_code_if_no_signal_is_forwarded() {
    for (code, outcome) in [(0, "succeeded"), (3, "failed")] {
        let site = Site::new();
        let args = format!("cron k '@every 1s' --signal-to none -c '{FINISHES}; exit {code}'");
        let mut replica = site.spawn(&args);
        let_finish(&site, &replica);
        replica.exits_with(0);
        assert_eq!(site.json("status k")["last"]["outcome"], outcome);
    }
}

#[test]
fn leftovers_finish_too() {
    for (option, trap) in [("--signal-to none", ":"), ("", r#"trap "" TERM"#)] {
        let site = Site::new();
        let script = format!("{trap}; env --default-signal idle helper & {FINISHES} ");
        let script = script.replace("until wait;", "until wait $!;");
        let mut run = site.spawn(&format!("run k --occurrence a {option} -c '{script}'"));
        let_finish(&site, &run);
        run.wait_for("left running");

        // A second signal changes nothing.
        run.process().signal(SIGTERM);
        site.process("helper").signal(SIGKILL);
        run.exits_with(0);
        assert_done(&site, true);
    }
}

#[test]
fn run_is_interrupted_if_anything_outlasts_the_grace_period() {
    for is_leftover in [false, true] {
        let site = Site::new();
        let script = if is_leftover { "idle pid &" } else { "exec idle pid" };
        let args = format!("run k --occurrence a --signal-to none --grace 100ms -c '{script}'");
        let mut run = site.spawn(&args);
        site.process("pid");
        if is_leftover {
            run.wait_for("left running");
        }
        run.process().signal(SIGTERM);
        assert!(!run.end().success());
        site.assert_ended(&["pid"]);
        assert_done(&site, false);
    }
}

#[test]
fn time_limit_and_lost_lock_still_end_the_command() {
    let site = Site::new();
    let script = "echo $LOCK_HELD_FENCING_TOKEN > token; kill $PPID; exec idle pid";
    site.lockctl(&format!("run other --signal-to none --at-most 2s -c '{script}'"), 76);

    let site = Site::new();
    let mut run = site.spawn(&format!("run k --signal-to none --ttl 10s -c '{script}'"));
    site.process("pid");
    site.lockctl(&format!("release k --force --yes --fencing-token {}", site.read("token")), 0);
    run.exits_with(76);
    site.assert_ended(&["pid"]);
}

#[test]
fn leader_must_be_told_to_stop() {
    assert_contains(&Site::new().lockctl("lead k --signal-to none -- true", 64), "`command`");
}
