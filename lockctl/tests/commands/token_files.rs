//! Locks that outlive the process, and their token files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use crate::support::{Home, Running, wait, wait_for_handlers};

fn mode(home: &Home, file: &str) -> u32 {
    fs::metadata(home.path(file)).unwrap().permissions().mode() & 0o777
}

#[test]
fn lock_is_kept_between_invocations() {
    let home = Home::new();
    let acquired = home.run("-vv acquire deploy --ttl 10m --token-file token").assert(0, "");
    assert_eq!(mode(&home, "token"), 0o600);
    let token: serde_json::Value = serde_json::from_str(&home.read("token")).unwrap();
    let secret = token["owner"].as_str().unwrap();
    assert_eq!(secret.len(), 22);
    let shown = home.run("inspect deploy").assert(0, "");
    for ended in [&acquired, &shown, &home.run("inspect --json deploy"), &home.run("list --json")] {
        assert!(!ended.out.contains(secret) && !ended.err.contains(secret), "{ended:?}");
    }
    home.run("run deploy --no-wait -- true").assert(75, "");
    home.run("renew deploy --token-file token --ttl 1h").assert(0, "1 h");
    home.run("release other --token-file token").assert(64, "`deploy`");
    home.run("release deploy --token-file token").assert(0, "");
    assert!(!home.path("token").exists());
    assert!(home.run("inspect deploy").assert(1, "").out.contains("`deploy` is not held"));
}

#[test]
fn file_in_use_is_never_overwritten() {
    let home = Home::new();
    home.run("acquire a --ttl 10m --token-file token").assert(0, "");
    fs::write(home.path("notes"), "not a token\n").unwrap();
    let other_store = format!("--url {} acquire a", home.url("other.db"));
    for (acquire, file) in [("acquire b", "token"), (&other_store, "token"), ("acquire b", "notes")]
    {
        let before = home.read(file);
        home.run(&format!("{acquire} --ttl 10m --token-file {file}")).assert(64, "exists");
        assert_eq!(home.read(file), before);
    }
    home.run("acquire b --ttl 10m --token-file /dev/null").assert(64, "exists");
}

#[test]
fn failed_acquisition_leaves_no_file() {
    let home = Home::new();
    home.run("acquire a --ttl 10m --token-file token").assert(0, "");
    home.run("acquire a --ttl 10m --token-file other --no-wait").assert(75, "");
    assert!(!home.path("other").exists());
    home.run("release a --token-file other").assert(64, "other");
}

#[test]
fn file_of_an_expired_lock_is_replaced() {
    let home = Home::new();
    home.run("acquire k --ttl 2s --token-file token").assert(0, "");
    wait("the lock expires", || home.run("inspect k").code == Some(1));
    home.run("acquire k --ttl 10m --token-file token").assert(0, "");
    home.run("release k --token-file token").assert(0, "");
}

#[test]
fn empty_file_is_accepted_and_made_private() {
    let home = Home::new();
    home.bash("umask 022; touch token; lockctl acquire k --ttl 10m --token-file token")
        .assert(0, "");
    assert_eq!(mode(&home, "token"), 0o600);
}

/// A waiter's lock is not held either, but its file must not pass for an expired one.
#[test]
fn waiter_keeps_its_file_until_a_signal_cancels_the_wait() {
    let home = Home::new();
    home.run("acquire k --ttl 10m --token-file token").assert(0, "");
    let mut command = home.lockctl("acquire k --ttl 10m --token-file other --forever".split(' '));
    let waiter = Running(command.stderr(Stdio::null()).spawn().unwrap());
    let before = home.read("other");
    home.run("acquire k --ttl 10m --token-file other --no-wait").assert(64, "exists");
    assert_eq!(home.read("other"), before);
    waiter.signal("-TERM");
    assert_eq!(waiter.end().code, None, "it terminates by the signal");
    assert!(!home.path("other").exists());
}

#[test]
fn waiter_names_the_holder_and_can_be_suspended() {
    use std::os::unix::process::CommandExt as _;

    let home = Home::new();
    home.run("acquire k --ttl 10m --token-file token --note backup@host-3").assert(0, "");
    let mut command = home.lockctl("acquire k --ttl 10m --token-file other --forever".split(' '));
    command.process_group(0).stderr(fs::File::create(home.path("log")).unwrap());
    let waiter = Running(command.spawn().unwrap());
    let process = waiter.0.id().to_string();
    wait_for_handlers(&process);
    wait("it names the holder", || home.read("log").contains("backup@host-3"));
    waiter.signal("-TSTP");
    let stat = || fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    wait("it is suspended", || stat().contains(") T "));
}

#[test]
fn file_belongs_to_one_store() {
    let home = Home::new();
    let url = home.url("jobs.db");
    home.run(&format!("--url {url} acquire k --ttl 10m --token-file token")).assert(0, "");
    home.run("release k --token-file token").assert(64, "another store");
    home.run(&format!("--url {url} release k --token-file token")).assert(0, "");
}

#[test]
fn file_survives_a_password_change() {
    let home = Home::new();
    let server = lock_harness::redis::Server::start();
    let url = |password: &str| {
        format!("--url redis://app:{password}@127.0.0.1:{}?connect_timeout=60s", server.port)
    };
    server.ok(&["ACL", "SETUSER", "app", "on", ">old", "~*", "&*", "+@all"]);
    home.run(&format!("{} acquire k --ttl 10m --token-file token", url("old"))).assert(0, "");
    server.ok(&["ACL", "SETUSER", "app", "<old", ">new"]);
    home.run(&format!("{} release k --token-file token", url("new"))).assert(0, "");
    assert!(!home.path("token").exists());
}

#[test]
fn file_reaches_its_store_after_the_default_has_changed() {
    let script = r#"set -e
        export LOCK_A_URL=sqlite://$PWD/a.db LOCK_B_URL=sqlite://$PWD/b.db
        lockctl --local acquire k --ttl 10m --token-file local
        lockctl --provider a acquire k --ttl 10m --token-file a
        export LOCK_DEFAULT=b XDG_STATE_HOME=$PWD/elsewhere
        lockctl renew k --token-file local
        lockctl release k --token-file local
        lockctl release k --token-file a"#;
    Home::new().bash(script).assert(0, "");
}

#[test]
fn file_is_kept_if_its_provider_now_leads_elsewhere() {
    let home = Home::new();
    let with = |file: &str, args: &str| {
        home.bash(&format!("LOCK_JOBS_URL='{}' lockctl --provider jobs {args}", home.url(file)))
    };
    with("old.db", "acquire k --ttl 10m --token-file token").assert(0, "");
    with("new.db", "run other -- true").assert(0, "");
    for moved in ["new.db", "old.db?prefix=other"] {
        with(moved, "release k --token-file token").assert(76, "old.db and may still be held");
        with(moved, "acquire k --ttl 10m --token-file token").assert(64, "exists");
    }
    // Another address of the same store still works.
    std::os::unix::fs::symlink("old.db", home.path("alias.db")).unwrap();
    with("alias.db", "release k --token-file token").assert(0, "");
}

#[test]
fn edited_file_is_read_correctly_or_rejected() {
    let home = Home::new();
    home.run("acquire k --ttl 10m --permits 2 --token-file token").assert(0, "");
    let original = home.read("token");
    let renew = |text: String| {
        fs::write(home.path("copy"), text).unwrap();
        home.run("renew k --token-file copy")
    };
    renew(format!("\u{feff}{original}\r\n")).assert(0, "10 min");
    renew(original.replace("600000", "\"600000\"")).assert(64, "not a token file");
    home.bash("lockctl renew k --token-file <(cat token)").assert(0, "10 min");
}

#[test]
fn acquire_requires_a_ttl() {
    let home = Home::new();
    home.run("acquire k --token-file token").assert(64, "`--ttl`");
    assert_eq!(std::fs::read_dir(home.0.path()).unwrap().count(), 0);
}
