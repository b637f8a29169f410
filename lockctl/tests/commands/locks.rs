//! Inspecting, revoking, checking and measuring locks.

use crate::support::Home;
use lock_harness::redis::Server;

#[test]
fn revoking_needs_the_right_token_and_confirmation() {
    let home = Home::new();
    home.run("acquire k --ttl 10m --token-file token").assert(0, "");
    let token = home.token("k");
    home.run("release k --force --yes --fencing-token 7").assert(1, "nothing was changed");
    home.run(&format!("release k --force --fencing-token {token}")).assert(64, "--yes");
    home.run(&format!("release k --force --yes --fencing-token {token}")).assert(0, "");
    home.run("acquire k --ttl 10m --token-file next").assert(0, "");
    home.run("release k --token-file token").assert(76, "");
    assert_eq!(home.run("inspect k").code, Some(0), "the next holder keeps its lock");
}

#[test]
fn list_filters_by_prefix_and_age() {
    let home = Home::new();
    for (key, file) in [("jobs/b", "1"), ("jobs/a", "2"), ("other", "3")] {
        let args = format!("acquire {key} --ttl 10m --token-file {file} --note host-{file}");
        home.run(&args).assert(0, "");
    }
    let listed = home.run("list jobs/");
    let lines: Vec<_> = listed.out.lines().collect();
    assert!(lines.len() == 3 && lines[0].starts_with("KEY"), "{listed:?}");
    assert!(lines[1].starts_with("jobs/a  host-2") && lines[2].starts_with("jobs/b  host-1"));
    assert_eq!(home.run("list --json").json().len(), 3);
    assert_eq!(home.run("list --held-longer-than 1h").assert(0, "no matching lock").out, "");
    home.run("list jobs/*").assert(0, "not a wildcard");
}

#[test]
fn list_hides_job_markers_but_no_other_lock() {
    let home = Home::new();
    home.run("run nightly --local --once-per 7d -- true").assert(0, "");
    let note = leasehold::recipes::REMEMBERED;
    home.bash(&format!("lockctl acquire k --ttl 10m --token-file t --note '{note}'")).assert(0, "");
    let listed = home.run("list");
    assert!(listed.out.contains("\nk ") && !listed.out.contains("nightly"), "{listed:?}");
    listed.assert(0, "--all");
    assert!(home.run("list --all").out.contains("nightly/done/"));
}

/// Stores report only the first 64 holders of a key.
#[tokio::test]
async fn unlisted_holders_are_counted_and_can_be_revoked() {
    let home = Home::new();
    let url = home.url("locks.db");
    let locks = leasehold::connect(&url).await.unwrap();
    let mut tokens = Vec::new();
    for _ in 0..70 {
        let lock = locks.lock("k").shared().ttl(std::time::Duration::from_secs(600));
        let guard = lock.acquire().await.unwrap();
        tokens.push(guard.fencing_token().unwrap().to_string());
        guard.forget();
    }
    let listed = home.run(&format!("--url {url} list")).out;
    let unlisted = tokens.iter().find(|token| !listed.contains(*token)).unwrap();
    let revoke = format!("--url {url} release k --force --yes --fencing-token {unlisted}");
    home.run(&revoke).assert(0, "");
    assert_eq!(locks.inspect("k").await.unwrap().live(), 69);
    home.run(&revoke).assert(1, "nothing was changed");
    assert!(listed.contains("and 6 more holders"), "{listed}");
}

#[test]
fn doctor_counts_locks_among_other_keys() {
    let home = Home::new();
    let server = Server::start();
    server.send(&["EVAL", "for n = 1, 100000 do redis.call('SET', n, '') end", "0"]);
    let url = format!("{}?connect_timeout=60s", server.url());
    for key in 0..8 {
        home.run(&format!("--url {url} acquire k{key} --ttl 10m --token-file {key}")).assert(0, "");
    }
    let report = home.run(&format!("--url {url} doctor"));
    assert!(report.out.contains("held now: 8\n") || report.out.contains("stopped"), "{report:?}");
}

#[test]
fn doctor_reports_a_suspicious_prefix() {
    let home = Home::new();
    let server = Server::start();
    let url = format!("{}?connect_timeout=60s&prefix=name=app:", server.url());
    let report = home.run(&format!("--url {url} doctor"));
    assert!(
        report.out.contains("warn  the option `prefix` in the URL contains what looks like"),
        "{report:?}"
    );
}

#[test]
fn prefix_with_an_unexpanded_variable_is_refused_until_it_is_encoded() {
    let home = Home::new();
    let lockctl = |prefix: &str, command: &str| {
        home.bash(&format!("lockctl --url sqlite://$PWD/jobs.db'?prefix={prefix}' {command}"))
    };
    lockctl("%24{APP}:", "run k -- true").assert(0, "");
    for command in ["run k -- true", "list"] {
        lockctl("${APP}:", command).assert(78, "write each `$` as `%24`");
    }

    // A token file may record the same prefix in another spelling.
    lockctl("%24{APP}:", "acquire k --ttl 1h --token-file token").assert(0, "");
    lockctl("%24%7BAPP%7D:", "release k --token-file token").assert(0, "");
    lockctl("%24{APP}:", "run k --no-wait -- true").assert(0, "");
}

#[test]
fn store_can_be_tested_and_measured() {
    let home = Home::new();
    let tested = home.run("conformance e1_one_of_two_owners").assert(0, "");
    assert!(tested.out.contains("1 cases in"), "{tested:?}");
    assert!(tested.out.contains("1 passed, 0 skipped, 0 failed"), "{tested:?}");
    assert_eq!(home.run("bench --time 100ms --json").assert(0, "").json().len(), 3);
    assert_eq!(home.run("list lockctl/bench --all --json").out, "", "nothing is left behind");
    home.run("doctor").assert(0, "");
}

#[test]
fn checks_report_an_unreachable_store_once() {
    let home = Home::new();
    let port = lock_harness::Port::reserve();
    for options in ["", "?connect=lazy"] {
        for check in ["conformance e1_one_of_two_owners", "doctor", "migrate"] {
            let args = format!("--url redis://127.0.0.1:{}{options} {check}", port.number());
            assert_eq!(home.run(&args).assert(69, "").out, "", "{args}");
        }
    }
}

#[test]
fn listing_skips_a_row_that_is_not_text() {
    let home = Home::new();
    for key in ["a", "b"] {
        home.run(&format!("acquire {key} --ttl 10m --token-file {key}")).assert(0, "");
    }
    let file = rusqlite::Connection::open(home.path(".local/state/lockctl/locks.db")).unwrap();
    file.execute_batch("UPDATE lock_records SET record = x'ff00' WHERE name = 'a'").unwrap();
    let listed = home.run("list --json").assert(0, "").json();
    assert_eq!(listed.iter().map(|one| &one["key"]).collect::<Vec<_>>(), ["b"]);
}
