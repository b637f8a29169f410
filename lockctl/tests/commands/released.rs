//! Token files and markers that released versions wrote, with the SQLite database that holds them.
//!
//! `dev/compat/README.md` explains how they were recorded.

// The URL in the fixture goes through `/proc`.
#![cfg(all(feature = "sqlite", target_os = "linux"))]
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

const URL: &str = "sqlite:///proc/self/cwd/lockctl/locks.db";

/// A record with an anchor expires by the wall clock, so this makes it look recent.
const REFRESH: &str =
    "UPDATE lock_records SET record = json_replace(record, '$.anchor.day', unixepoch() * 1000000)";

/// Runs `lockctl` in `home`, checks its exit code, and returns its output.
#[track_caller]
fn lockctl(home: &Path, args: &str, code: i32) -> String {
    let mut command = Command::new(crate::support::binary());
    command.current_dir(home).env_clear().env("XDG_STATE_HOME", home).env("LOCK_JOBS_URL", URL);
    let output = command.args(args.split_whitespace()).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "lockctl {args}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn released_token_files_renew_and_release_their_locks() {
    renew_and_release("04e528e");
}

#[test]
fn token_files_with_a_location_renew_and_release_their_locks() {
    renew_and_release("16cd0d2");
}

#[test]
fn failed_occurrence_is_not_attempted_again() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    fs::create_dir(home.join("lockctl")).unwrap();
    let database = rusqlite::Connection::open(home.join("lockctl/locks.db")).unwrap();
    database.execute_batch(include_str!("../released/failed-occurrence.sql")).unwrap();
    database.execute(REFRESH, []).unwrap();

    lockctl(home, "--local run nightly --occurrence tonight -- true", 76);
    lockctl(home, "--local run nightly --occurrence tomorrow -- true", 0);
}

fn renew_and_release(commit: &str) {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(commit);
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    fs::create_dir(home.join("lockctl")).unwrap();
    let database = rusqlite::Connection::open(home.join("lockctl/locks.db")).unwrap();
    database.execute_batch(&fs::read_to_string(fixture.join("locks.sql")).unwrap()).unwrap();

    // The permit's file has no TTL, so it is renewed for the default 30 seconds.
    for (key, store, seconds) in [
        ("exclusive", format!("--url {URL}"), 3000.0..=3600.0),
        ("shared", "--provider jobs".to_owned(), 3000.0..=3600.0),
        ("permit", String::new(), 0.0..=30.0),
    ] {
        database.execute(REFRESH, []).unwrap();
        fs::copy(fixture.join(format!("{key}.json")), home.join(key)).unwrap();
        lockctl(home, &format!("{store} renew {key} --token-file {key}"), 0);

        let output = lockctl(home, &format!("--local inspect {key} --json"), 0);
        let json: Value = serde_json::from_str(&output).unwrap();
        let left = json["holders"][0]["ends_in_s"].as_f64().unwrap();
        assert!(seconds.contains(&left), "{output}");

        lockctl(home, &format!("{store} release {key} --token-file {key}"), 0);
        lockctl(home, &format!("--local inspect {key}"), 1);
    }
}
