//! `lockctl pause`, `resume`, `trigger`, `retry` and `history`.

use std::fs;

use lock_harness::redis;
use nix::sys::signal::Signal;
use serde_json::json;

use crate::{Site, assert_contains};

/// This is the runbook in the manual.
#[test]
fn failed_job_is_paused_retried_and_resumed() {
    let server = redis::Server::start();
    let site = Site::at(server.url());
    let cron =
        "cron k '@every 2s' --attempts 1 -c 'echo $LOCK_HELD_OCCURRENCE >> runs; test -e repaired'";
    let _replicas = [(); 3].map(|()| site.spawn(cron));
    site.wait_for_status(|status| status["failed"].as_u64() > Some(0));
    site.lockctl("status k --max-overdue 0s", 1);

    site.lockctl("pause k --reason 'disk full' --for 1h", 0);
    let status = site.wait_for_status(|status| status["paused"].as_u64() > Some(0));
    assert_eq!(
        (&status["pause"]["reason"], &status["paused_for_s"]),
        (&json!("disk full"), &json!(null))
    );
    assert_contains(&site.lockctl("status k --max-overdue 0s --max-age 1s", 0), "disk full");
    let before = site.lines("runs", 1);
    assert_contains(&site.lockctl("retry k", 1), "did not succeed: exit code 1");
    fs::write(site.path("repaired"), "").unwrap();
    let retried = site.json("retry k");
    assert_eq!((&retried["outcome"], &retried["attempt"]), (&json!("succeeded"), &json!(3)));
    // On a slow machine, further occurrences have failed before the pause.
    let refusal = if status["failed"] == 1 { "no failed occurrence" } else { "no recent failure" };
    assert_contains(&site.lockctl("retry k", 1), refusal);
    assert_contains(&site.lockctl("trigger k", 0), "succeeded");
    let runs = site.lines("runs", 1);
    let [first, second, third] = &runs[before.len()..] else { panic!("{runs:?}") };
    assert!(
        [Some(first), Some(second)] == [before.last(); 2] && third.starts_with("run-"),
        "{runs:?}"
    );

    let history = site.lockctl("history k", 0);
    let outcomes = history.lines().skip(1).take(4).map(|line| line.contains("succeeded"));
    assert_eq!(outcomes.collect::<Vec<_>>(), [true, true, false, false], "{history}");
    site.lockctl("resume k", 0);
    site.lockctl("resume k", 1);
    site.lines("runs", runs.len() + 1);
}

#[test]
fn request_fails_if_no_replica_listens() {
    let site = Site::new();
    let _replica = site.spawn("cron k @yearly --ignore-requests -- true");
    site.wait_for_status(|status| status["next"].is_string());
    let output = site.lockctl("trigger k", 69);
    for text in ["was withdrawn", "`accept_requests`", "`--ignore-requests`"] {
        assert_contains(&output, text);
    }
}

#[test]
fn mistyped_key_or_time_changes_nothing() {
    let site = Site::new();
    site.lockctl("run k --occurrence 1 -- true", 0);
    for subcommand in ["pause", "resume", "trigger", "retry", "history"] {
        site.lockctl(&format!("{subcommand} other"), 1);
    }
    assert_contains(&site.lockctl("pause k", 1), "not served by `lockctl cron`");
    assert_contains(&site.lockctl("pause k --until tomorrow", 64), "with an offset");
}

#[test]
fn job_runs_with_one_warning_under_an_acl_that_denies_its_pauses() {
    let server = redis::Server::start();
    server.command("ACL SETUSER default resetkeys ~k ~*{k} ~k/done/*");
    let site = Site::at(server.url());
    let mut replica = site.spawn("cron k '@every 1s' -c 'echo ran >> runs'");
    site.lines("runs", 3);
    replica.wait_for("`k/control`");
    assert_eq!(replica.output().matches("warning").count(), 1, "{}", replica.output());
    site.lockctl("pause k", 77);
}

#[test]
fn replica_says_that_it_has_restored_the_record_and_the_pause() {
    let server = redis::Server::start();
    let site = Site::at(server.url());
    let mut replica = site.spawn("cron k '@every 1s' -- true");
    replica.wait_for("succeeded");
    site.lockctl("pause k --reason audit", 0);
    replica.wait_for("because of a pause");
    server.command("FLUSHALL");
    replica.wait_for("record, so this replica has restored them");
    replica.wait_for("pauses or requests, so this replica has restored them");
    assert_eq!(site.json("status k")["pause"]["reason"], json!("audit"));
}

#[test]
fn interrupt_withdraws_a_request_that_has_not_started() {
    let site = Site::new();
    let _replica = site.spawn("cron k @yearly -c 'echo $LOCK_HELD_OCCURRENCE >> runs; idle job'");
    site.wait_for_status(|status| status["next"].is_string());
    let mut first = site.spawn("trigger k");
    first.wait_for("started on");

    let mut second = site.spawn("trigger k");
    second.wait_for("it follows the run that started");
    assert_contains(&site.lockctl("status k", 0), "request       for run-");
    second.process().signal(Signal::SIGINT);
    second.dies_by(Signal::SIGINT);
    assert_contains(&second.output(), "withdrew the request");
    assert_eq!(site.json("status k")["request"], json!(null));

    let mut third = site.spawn("trigger k");
    third.wait_for("waiting for a replica");
    assert_contains(&site.lockctl("pause k", 0), "does not stop the pending request");
    site.lockctl("trigger k --withdraw", 0);
    assert_contains(&third.exits_with(1), "withdrawn");
    assert_contains(&site.lockctl("trigger k --withdraw", 1), "no pending request");

    first.process().signal(Signal::SIGTERM);
    first.dies_by(Signal::SIGTERM);
    assert_contains(&first.output(), "continues the run");
    assert_eq!(site.lines("runs", 1).len(), 1);
}

#[test]
fn earlier_failure_is_retried_by_name_and_told_its_time() {
    let site = Site::new();
    let script = "echo $LOCK_HELD_OCCURRENCE $LOCK_HELD_SCHEDULED $LOCK_HELD_REQUESTED >> runs; \
                  ! mkdir failed";
    let _replica = site.spawn(&format!("cron k '@every 1s' --attempts 1 -c '{script}'"));
    site.wait_for_status(|status| status["succeeded"].as_u64() > Some(0));
    let first = site.lines("runs", 1).remove(0);
    let name = first.split(' ').next().unwrap();
    assert_eq!(first, format!("{name} {name} 0"));
    let advice = format!("has failed for {name}; choose an occurrence with `--occurrence`");
    assert_contains(&site.lockctl("retry k", 1), &advice);
    site.lockctl(&format!("retry k --occurrence {name}"), 0);
    assert_eq!(site.json("status k")["failed"], json!(0));

    let triggered = site.json("trigger k")["occurrence"].as_str().unwrap().to_owned();
    let second = &triggered["run-".len()..triggered.len() - ".000Z".len()];
    let runs = site.lines("runs", 1);
    assert!(runs.contains(&format!("{name} {name} 1")), "{runs:?}");
    assert!(runs.contains(&format!("{triggered} {second}Z 1")), "{runs:?}");
}

#[test]
fn subcommands_say_what_they_replace() {
    let site = Site::new();
    let _replica = site.spawn("cron k @yearly --ignore-requests -- true");
    site.wait_for_status(|status| status["next"].is_string());
    assert_eq!(site.json("pause k --reason audit")["replaced"], json!(null));
    let replaced = site.lockctl("--quiet pause k --for 1h --reason deployment", 0);
    assert_contains(&replaced, "until `lockctl resume`: audit");
    assert_contains(&site.lockctl("resume k", 0), ": deployment");

    let mut trigger = site.spawn("trigger k");
    trigger.wait_for("waiting for a replica");
    assert_contains(&site.lockctl("reset k", 0), "cancelled the request for run-");
    assert_contains(&trigger.exits_with(1), "reset");
    // The replica notices the reset only within a minute.
    assert_contains(&site.lockctl("status k", 0), "notices the reset");
    site.lockctl("pause k", 0);
}
