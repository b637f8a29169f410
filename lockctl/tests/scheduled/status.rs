//! `lockctl status` and `reset`.

use std::time::Duration;

use lock_harness::redis;
use serde_json::json;

use crate::host::{Host, wait};
use crate::{Site, assert_contains};

/// Stores something under the key `k`, as another program would.
fn set_value(site: &Site, text: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let locks = leasehold::connect(&site.url).await.unwrap();
        let write = locks.lock("k").run(async |lease| {
            let seen = lease.value().await.unwrap();
            lease.set_value(&seen, text.as_bytes(), Duration::from_hours(1)).await.unwrap();
        });
        write.await.unwrap();
    });
}

#[test]
fn shows_the_last_run_and_the_last_success() {
    let site = Site::new();
    site.lockctl("run k --occurrence a --note web-1 -- true", 0);
    site.lockctl("run k --occurrence b --note web-2 -- false", 1);
    site.lockctl("run k --occurrence a --note web-3 -- true", 0);

    let status = site.json("status k");
    let summary = |run: &str| ["occurrence", "runner", "outcome"].map(|one| &status[run][one]);
    assert_eq!(summary("last"), ["b", "web-2", "failed"]);
    assert_eq!(summary("last_success"), ["a", "web-1", "succeeded"]);
    let text = site.lockctl("status k", 0);
    for part in ["last run      failed 2", "on web-2, for b\n", "on web-1, for a\n"] {
        assert_contains(&text, part);
    }
}

#[test]
fn shows_a_run_in_progress_and_the_pause_after_it() {
    let site = Site::new();
    let script = "echo > began; until [ -e go ]; do sleep 0.05; done";
    let mut run = site.spawn(&format!("run k --at-least 1h --note web-1 -c '{script}'"));
    site.read("began");
    assert_contains(&site.lockctl("status k", 1), "lock held by  web-1");
    std::fs::write(site.path("go"), "").unwrap();
    run.exits_with(0);
    assert_contains(&site.lockctl("status k", 0), "next          not before 2");
    assert!(site.json("status k")["paused_for_s"].as_f64().unwrap() > 1_800.0);
}

#[test]
fn fails_if_the_job_has_not_succeeded_recently() {
    let site = Site::new();
    site.lockctl("run k --once-per week -- false", 1);
    assert_contains(&site.lockctl("status k --max-age 1h", 1), "has no recorded success");
    site.lockctl("run k --once-per week -- true", 0);
    site.lockctl("status k --max-age 1h", 0);
    wait("the success is too old", || site.json("status k --max-age 1ms")["problem"].is_string());
    assert_contains(&site.lockctl("status k --max-age 1ms", 1), "last succeeded");
    assert_contains(&site.lockctl("status k --max-overdue 1h", 1), "use `--max-age`");
}

#[test]
fn unknown_job_is_an_error_and_creates_nothing() {
    let host = Host::new();
    for command in ["status", "reset"] {
        assert_contains(&host.run(&format!("lockctl {command} k"), 1), "no job `k` is recorded");
        host.run(&format!("lockctl --url sqlite://$PWD/typo.db {command} k"), 78);
    }
    assert!(!host.path(".local").exists() && !host.path("typo.db").exists());

    let server = redis::Server::start();
    let site = Site::at(server.url());
    site.lockctl("status k", 1);
    site.lockctl("reset k", 1);
    assert_eq!(server.command("DBSIZE").trim(), ":0");
}

#[test]
fn stored_text_is_escaped_in_text_and_exact_in_json() {
    let site = Site::new();
    let hostile = "it's\x1b[2J\n\u{202e}";
    let run =
        json!({ "occurrence": hostile, "runner": hostile, "error": hostile, "ended": u64::MAX });
    let schedules = json!([{ "schedule": hostile, "since": 0 }]);
    let record = json!({ "kind": "job", "format": 1, "schedules": schedules, "last": run });
    set_value(&site, &record.to_string());
    let text = site.lockctl("status k", 0);
    assert_eq!(text.matches(r"it's\u{1b}[2J\n\u{202e}").count(), 4, "{text}");
    assert_eq!(site.json("status k")["last"]["error"], hostile);

    site.lockctl(&format!("run k --occurrence a --note \"{hostile}\" -- true"), 0);
    assert_eq!(site.json("status k")["last"]["runner"], hostile);
}

#[test]
fn value_of_another_program_is_left_alone_unless_forced() {
    let site = Site::new();
    set_value(&site, "checkpoint");
    assert_eq!(site.lockctl("run k --once-per day -- echo ran", 0), "ran\n");
    assert_contains(&site.lockctl("reset k", 65), "--force");
    assert_contains(&site.lockctl("status k", 65), "not a job's record");
    assert_contains(&site.lockctl("cron k @daily -- true", 65), "not a job's record");
    site.lockctl("reset k --force", 0);
    site.lockctl("status k", 0);

    set_value(&site, r#"{"kind":"job","format":1,"settled":"damaged"}"#);
    site.lockctl("status k", 65);
    site.lockctl("reset k", 0);
}

#[test]
fn reset_clears_the_history_but_keeps_markers() {
    let site = Site::new();
    site.lockctl("run k --occurrence a -- true", 0);
    site.lockctl("acquire k --ttl 10m --token-file token", 0);
    site.lockctl("reset k", 75);
    site.lockctl("release k --token-file token", 0);
    assert_eq!(site.json("reset k"), json!({ "key": "k", "reset": true }));
    assert_contains(&site.lockctl("status k", 0), "last success  none");
    site.lockctl("run k --occurrence a -- false", 0);
}
