//! `--give-up-on`.

use nix::sys::signal::Signal;

use crate::{Site, assert_contains};

#[test]
fn cron_attempts_an_occurrence_again_until_it_exits_with_a_listed_code() {
    let site = Site::new();
    let script = "echo $LOCK_HELD_OCCURRENCE >> runs; exit $((LOCK_HELD_ATTEMPT + 1))";
    let options = "--catch-up all --attempts 9 --backoff 1ms --give-up-on 3 --give-up-on 9";
    let mut replica = site.spawn(&format!("cron k '@every 1s' {options} -c '{script}'"));
    replica.wait_for("exit code 3, so the occurrence was given up");

    let runs = site.lines("runs", 3);
    assert!(runs[0] == runs[1] && runs[1] != runs[2], "{runs:?}");
    site.wait_for_status(|status| status["given_up"] == true);
}

#[test]
fn run_gives_up_for_every_host() {
    let site = Site::new();
    let run =
        |code| format!("run k --occurrence 1 --give-up-on 3 -c 'echo ran >> runs; exit {code}'");
    site.lockctl(&run(4), 4);
    assert_eq!(site.json("status k")["given_up"], false);
    assert_contains(&site.lockctl(&run(3), 3), "to allow another attempt");
    assert_contains(&site.lockctl("status k", 0), "given up");

    assert_contains(&site.lockctl(&run(0), 76), "`--give-up-on`");
    assert_eq!(site.lines("runs", 2).len(), 2);
}

#[test]
fn command_that_was_signalled_gives_nothing_up() {
    let site = Site::new();
    let script = r#"trap "exit 3" TERM USR1; echo ran >> runs; idle pid & wait"#;
    for (runs, signal) in [(1, Signal::SIGTERM), (2, Signal::SIGUSR1)] {
        let mut run = site.spawn(&format!("run k --occurrence 1 --give-up-on 3 -c '{script}'"));
        site.lines("runs", runs);
        run.process().signal(signal);
        run.exits_with(3);
    }

    // Nor does a command that `lockctl` has ended by itself.
    site.lockctl(&format!("run k --occurrence 1 --give-up-on 3 --at-most 1s -c '{script}'"), 76);
    site.lockctl("run k --occurrence 1 -- true", 0);
}

#[test]
fn zero_and_a_run_without_an_occurrence_are_rejected() {
    let site = Site::new();
    assert_contains(&site.lockctl("cron k @daily --give-up-on 0 -- true", 64), "1 to 255");
    assert_contains(&site.lockctl("run k --give-up-on 3 -- true", 64), "--occurrence");
    assert_contains(&site.lockctl("run k --at-least 1m --give-up-on 3 -- true", 64), "--once-per");
}
