//! Which store is used, and how the user finds out.

use std::fs::{self, File};
use std::process::Stdio;

use crate::support::{Ended, Home, Running, wait};
use nix::unistd::{Uid, User};

/// Defines the provider `jobs`, and holds `k` in it.
const JOBS: &str = "export LOCK_JOBS_URL=sqlite://$PWD/jobs.db
    lockctl -q --provider jobs acquire k --ttl 10m --token-file token";

/// A query that leaves the locks of whoever runs the tests alone.
const QUERY: &str = "list lockctl/test/";

fn cron_file() -> String {
    let home = User::from_uid(Uid::effective()).unwrap().unwrap().dir;
    home.join(".local/state/lockctl/locks.db").display().to_string()
}

#[test]
fn lock_default_selects_a_provider_unless_an_option_overrides_it() {
    let home = Home::new();
    home.bash(JOBS).assert(0, "");
    let run = |default: &str, options: &str| {
        home.bash(&format!(
            "export LOCK_JOBS_URL=sqlite://$PWD/jobs.db LOCK_OTHER_URL=sqlite://$PWD/other.db
             LOCK_DEFAULT={default} lockctl {options} run k --no-wait -- true"
        ))
    };
    for default in ["jobs", "JOBS", r#"'"jobs" '"#] {
        run(default, "").assert(75, "");
    }
    for options in ["--provider other", "--url sqlite://$PWD/third.db", "--local"] {
        assert_eq!(run("jobs", options).assert(0, "").err, "");
    }
    run("jbos", "").assert(78, "available: jobs, other");
    run("jbos", "--provider jobs").assert(75, "");
}

#[test]
fn falling_back_to_the_local_file_warns_if_stores_are_configured() {
    let home = Home::new();
    let ran = home.bash(&format!("{JOBS}; LOCK_DEFAULT= lockctl -q run k --no-wait -- true"));
    assert!(ran.assert(0, "no store is selected").err.contains("lockctl/locks.db"));
    home.bash("LOCK_URL=sqlite://$PWD/jobs.db lockctl list").assert(0, "LOCK_URL is ignored");
    assert_eq!(home.run("run k -- true").assert(0, "").err, "");
}

#[test]
fn nested_invocation_warns_if_it_leaves_the_enclosing_store() {
    let home = Home::new();
    let inner = r#"run a -- "$PROGRAM" run b -- true"#;
    home.bash(&format!("lockctl --url sqlite://$PWD/jobs.db {inner}")).assert(0, "lock `a`");
    assert_eq!(home.bash(&format!("lockctl {inner}")).assert(0, "").err, "");
}

#[test]
fn provider_settings_apply_and_other_providers_are_ignored() {
    let home = Home::new();
    let acquire = |variables: &str| {
        home.bash(&format!(
            "LOCK_JOBS_URL=sqlite://$PWD/jobs.db {variables} \
             lockctl --provider jobs acquire k --token-file token"
        ))
    };
    acquire("LOCK_JOBS_TLL=1h").assert(78, "LOCK_JOBS_TLL");
    let broken = "LOCK_OTHER_URL_FILE=missing LOCK_JOBS_OLD_URL= LOCK_JOBS_OLD_TTL=soon";
    acquire(&format!("LOCK_JOBS_TTL=1h {broken}")).assert(0, "1 h");
    home.run(&format!("--url {} inspect k", home.url("jobs.db"))).assert(0, "");
    home.run("inspect k").assert(1, "");
}

#[test]
fn conflicting_options_are_rejected_in_any_position() {
    let home = Home::new();
    let url = home.url("jobs.db");
    for args in ["--provider jobs list", "list --provider jobs", "list --local"] {
        home.run(&format!("--url {url} {args}")).assert(64, "--url");
    }
}

#[test]
fn warns_if_cron_would_use_another_file() {
    let home = Home::new();
    let errors = |script: &str| home.bash(&format!("{script} 2>&1")).assert(0, "").out;
    for variables in ["", "XDG_STATE_HOME=$PWD/state"] {
        let printed = errors(&format!("{variables} lockctl run k -- true"));
        assert!(printed.contains(&format!("cron would use {}", cron_file())), "{printed}");
    }
    assert!(home.path("state/lockctl/locks.db").exists());
    assert!(home.path(".local/state/lockctl/locks.db").exists());
    assert_eq!(errors("lockctl --local run k -- true; lockctl -q run k -- true"), "");
    let link = "unset HOME; ln -s ~ link; HOME=$PWD/link";
    assert!(!errors(&format!("{link} lockctl {QUERY}")).contains("cron"));
}

#[test]
fn user_database_replaces_a_missing_or_unusable_home() {
    let home = Home::new();
    fs::write(home.path("file"), "").unwrap();
    for variables in ["", "HOME=", "HOME=.", "HOME=$PWD/missing", "XDG_STATE_HOME=$PWD/file"] {
        home.bash(&format!("unset HOME; {variables} lockctl {QUERY}")).assert(0, &cron_file());
    }
    assert!(!home.path("missing").exists());
}

#[test]
fn url_with_a_second_line_is_rejected() {
    let home = Home::new();
    let url = home.url("jobs.db");
    let run = |text: String| {
        fs::write(home.path("url"), text).unwrap();
        home.bash("LOCK_JOBS_URL_FILE=url lockctl --provider jobs run k -- true")
    };
    run(format!("{url}\nsecond\n")).assert(78, "more than one line");
    home.bash(r#"lockctl --url "$(cat url)" run k -- true"#).assert(78, "more than one line");
    assert!(!home.path("jobs.dbsecond").exists());
    for text in [format!("\u{feff}\"{url}\"\r\n\r\n"), format!("{url}\n?prefix=a\n")] {
        run(text).assert(0, "");
    }
    assert!(home.path("jobs.db").exists());
}

#[test]
fn queries_create_nothing() {
    let home = Home::new();
    let typo = home.url("typo.db");
    let revoke = "release k --force --yes --fencing-token 7";
    for (query, code) in [("list", 0), ("inspect k", 1), (revoke, 1)] {
        home.run(&format!("--url {typo} {query}")).assert(78, "typo.db does not exist");
        home.run(query).assert(code, "");
    }
    assert_eq!(fs::read_dir(home.0.path()).unwrap().count(), 0);
}

#[test]
fn watch_follows_a_local_file_that_appears_later() {
    let home = Home::new();
    let mut command = home.lockctl(["watch", "k"]);
    command.stdout(File::create(home.path("log")).unwrap()).stderr(Stdio::null());
    let _watch = Running(command.spawn().unwrap());
    assert!(home.read("log").ends_with("nobody"));
    assert!(!home.path(".local").exists());
    home.run("acquire k --ttl 10m --token-file token --note host-3").assert(0, "");
    wait("the holder is printed", || home.read("log").ends_with("host-3"));
}

#[test]
fn list_and_doctor_name_the_store_without_its_password() {
    let home = Home::new();
    let server = lock_harness::redis::Server::start();
    server.ok(&["CONFIG", "SET", "requirepass", "s3cret"]);
    let address = format!("127.0.0.1:{}", server.port);
    let url = format!("redis://:s3cret@{address}?connect_timeout=60s&prefix=jobs:");
    for args in ["list", "doctor", "acquire k --ttl 10m --token-file token -v", "list --json"] {
        let mut command = home.lockctl(args.split(' '));
        command.env("LOCK_JOBS_URL", &url).env("LOCK_DEFAULT", "jobs");
        let ended = Ended::from(command.output().unwrap());
        let printed = ended.out + &ended.err;
        assert!(printed.contains(&format!("redis://{address}?prefix=jobs:")), "{args}: {printed}");
        assert!(!printed.contains("s3cret"), "{args}: {printed}");
    }
    assert!(!home.read("token").contains("s3cret"));
}
