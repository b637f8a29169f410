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
fn local_file_is_refused_if_stores_are_configured() {
    let home = Home::new();
    for (variable, advice) in [("JOBS_URL", "(jobs)"), ("JOBS_URL_FILE", "(jobs)"), ("URL", "APP")]
    {
        for args in ["run k -- true", "list", "doctor", "migrate"] {
            let ended = home.bash(&format!("LOCK_{variable}=x LOCK_DEFAULT= lockctl -q {args}"));
            assert!(ended.assert(64, advice).err.contains("`--local`"));
        }
    }
    assert!(!home.path(".local").exists());

    home.run("acquire k --ttl 10m --token-file token").assert(0, "");
    for args in
        ["release k --token-file token", "--local list", "cron k '@every 1h' --dry-run -- x"]
    {
        home.bash(&format!("LOCK_JOBS_URL=x lockctl {args}")).assert(0, "");
    }
    assert_eq!(home.bash("LOCK_JOBS_URL= lockctl -q run k -- true").assert(0, "").err, "");
}

#[test]
fn local_file_is_refused_for_several_hosts_and_for_a_path() {
    let home = Home::new();
    for args in ["lead k -- true", "cron k @hourly -- true"] {
        home.run(args).assert(64, "other hosts");
    }
    for args in ["run /run/lock/k -- true", "acquire /run/lock/k --ttl 1m --token-file token"] {
        home.run(args).assert(64, "other users");
        home.run(&format!("--local {args}")).assert(0, "");
    }
}

#[test]
fn nested_invocation_is_refused_if_it_would_leave_the_enclosing_store() {
    let home = Home::new();
    let nested = |outer: &str, inner: &str| {
        home.bash(&format!(r#"lockctl -q {outer} run a -- "$PROGRAM" -q {inner} run b -- true"#))
    };
    nested("--url sqlite://$PWD/jobs.db", "").assert(64, "not inherited");
    nested("--url sqlite://$PWD/jobs.db", "--local").assert(0, "");
    for outer in ["", "--local", "--url sqlite://$PWD/.local/state/lockctl/locks.db"] {
        assert_eq!(nested(outer, "").assert(0, "").err, "");
    }
    // Versions before 0.2.0 set only this variable.
    home.bash("LOCK_HELD_PROVIDER=redis lockctl run b -- true").assert(64, "not inherited");
}

/// This is what `sudo -E` does. Any other user owns what it creates anyway.
#[test]
fn local_file_belongs_to_the_owner_of_the_home() {
    let home = Home::new();
    if Uid::effective().is_root() {
        std::os::unix::fs::chown(home.0.path(), Some(4242), Some(4242)).unwrap();
    }
    let script = "lockctl -q run k -c 'find . -printf \"%U:%G\\n\"' | sort -u";
    assert_eq!(home.bash(script).assert(0, "").out.lines().count(), 1);
    assert!(home.path(".local/state/lockctl/locks.db").exists());
}

#[test]
fn provider_settings_apply_and_other_providers_are_ignored() {
    let home = Home::new();
    let run = |variables: &str| {
        home.bash(&format!(
            "LOCK_JOBS_URL=sqlite://$PWD/jobs.db {variables} lockctl --provider jobs run k \
             -c '\"$PROGRAM\" --url $LOCK_JOBS_URL --json inspect k'"
        ))
    };
    run("LOCK_JOBS_TLL=1h").assert(78, "LOCK_JOBS_TLL");
    let broken = "LOCK_OTHER_URL_FILE=missing LOCK_JOBS_OLD_URL= LOCK_JOBS_OLD_TTL=soon";
    let shown = run(&format!("LOCK_JOBS_TTL=1h {broken}")).assert(0, "").out;
    assert!(shown.contains(r#""ends_in_s":35"#), "{shown}");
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

#[test]
fn job_for_all_hosts_needs_local_to_use_the_local_file() {
    let home = Home::new();
    for job in ["--once-per 1h", "--occurrence a"] {
        home.run(&format!("run k {job} -- true")).assert(64, "does not exclude other hosts");
    }
    assert!(!home.path(".local").exists());

    for job in ["--local --once-per 1h", "--local --occurrence a", "--at-least 1h"] {
        assert_eq!(home.run(&format!("run k {job} -- echo ran")).assert(0, "").out, "ran\n");
    }
}
