//! A job whose command succeeds, but leaves a process behind.

use nix::sys::signal::Signal::SIGTERM;

use crate::{Site, assert_contains};

/// Logs its run, and leaves a process behind unless the file `fixed` exists. The limit leaves a
/// loaded machine time for the command itself.
const STRAY: &str =
    "--at-most 5s -c 'echo $LOCK_HELD_OCCURRENCE >> runs; [ -e fixed ] || idle stray & exit 0'";

#[test]
fn stray_process_fails_the_occurrence_on_every_host() {
    let site = Site::new();
    let run = format!("run k --occurrence 'to night' {STRAY}");
    let hosts = [(); 2].map(|()| site.spawn(&run));
    let outputs = hosts.map(|mut host| host.exits_with(76));
    assert_eq!(site.lines("runs", 1), ["to night"]);
    site.assert_ended(&["stray"]);
    for output in &outputs {
        for text in ["background processes", "`--kill-leftovers`", "`--close`", "another attempt"] {
            assert_contains(output, text);
        }
    }

    // It is not done, the host that skipped it made no attempt, and others are not affected.
    site.lockctl("inspect 'k/done/to night'", 1);
    assert_eq!(site.json("history k")["outcome"], "failed");
    assert_contains(&site.lockctl("list", 0), "job markers: 1");
    site.lockctl("run k --occurrence tomorrow -- true", 0);

    let (_, advice) = outputs[0].split_once("run `lockctl ").unwrap();
    site.lockctl(&format!("{} --yes", advice.split_once('`').unwrap().0), 0);
    assert_eq!(site.lockctl("run k --occurrence 'to night' -- echo again", 0), "again\n");
}

#[test]
fn cron_gives_up_at_once_and_retries_on_request() {
    let site = Site::new();
    let mut replica =
        site.spawn(&format!("cron k '@every 1s' --catch-up all --backoff 1ms {STRAY}"));
    replica.wait_for("gave up");
    std::fs::write(site.path("fixed"), "").unwrap();
    assert_contains(&replica.output(), "`lockctl retry`");

    let runs = site.lines("runs", 2);
    assert_ne!(runs[0], runs[1]);
    let by_hand = format!("run k --occurrence {} -- false", runs[0]);
    site.lockctl(&by_hand, 76);

    assert_contains(&site.lockctl(&format!("retry k --occurrence {}", runs[0]), 0), "attempt 2");
    assert_contains(&site.lockctl(&by_hand, 0), "done already");
}

#[test]
fn cron_with_close_goes_on_and_leaves_the_processes_running() {
    let site = Site::new();
    let mut replica =
        site.spawn("cron k '@every 1s' -o -c '[ -e server ] || idle server & exit 0'");
    site.wait_for_status(|status| status["succeeded"].as_u64() >= Some(2));
    replica.process().signal(SIGTERM);
    replica.exits_with(0);
    assert!(site.process("server").is_alive());
}
