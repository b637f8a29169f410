//! Output is complete, can be parsed or pasted back, and is safe to display.

use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Stdio;

use crate::support::{Ended, Home, Running};

fn acquire(home: &Home, key: &str, note: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut command = home.lockctl(["acquire", "--ttl", "10m", "--note", note, "--token-file"]);
    Ended::from(command.arg(file.path()).args(["--", key]).output().unwrap()).assert(0, "");
}

#[track_caller]
fn assert_printable(ended: &Ended) {
    let is_raw = |c: char| c.is_control() && c != '\n' || c == '\u{202e}';
    assert!(!ended.out.contains(is_raw) && !ended.err.contains(is_raw), "{ended:?}");
}

#[test]
fn json_round_trips_keys_and_notes() {
    let home = Home::new();
    let key = "a\\\"\u{202e}日本";
    let note = "it's \"a\\b\"\n\x1b\u{9b}\u{e0001}";
    acquire(&home, key, note);
    let listed = home.run("list --json");
    assert_eq!(listed.json()[0]["holders"][0]["note"], note);
    assert_eq!(listed.json()[0]["key"], key);
    assert_printable(&listed);
}

#[tokio::test]
async fn json_has_the_bytes_of_a_note_that_is_not_text() {
    let home = Home::new();
    let url = home.url("locks.db");
    let locks = leasehold::connect(&url).await.unwrap();
    let lock = locks.lock("k").ttl(std::time::Duration::from_secs(600));
    lock.metadata(vec![b'a', 0xff]).acquire().await.unwrap().forget();
    let shown = home.run(&format!("--url {url} inspect k --json")).json();
    assert_eq!(shown[0]["holders"][0]["note_bytes"], serde_json::json!([97, 255]));
}

#[test]
fn every_result_is_available_as_json() {
    let home = Home::new();
    let json = |args: &str| home.run(&format!("--json {args}")).assert(0, "").json().remove(0);
    let token = json("acquire k --ttl 10m --token-file a")["fencing_token"].as_u64().unwrap();
    assert!(token < 1 << 53, "`jq` and JavaScript would round the token");
    assert_eq!(json("renew k --token-file a")["fencing_token"], token);
    assert_eq!(json(&format!("release k --force --yes --fencing-token {token}"))["released"], true);
    json("acquire k --ttl 10m --token-file b");
    assert_eq!(json("release k --token-file b")["released"], true);
    assert_eq!(json("migrate")["up_to_date"], true);
    assert!(json("schema mysql")["sql"].is_string());
}

#[test]
fn listed_keys_can_be_pasted_back() {
    let home = Home::new();
    let keys = [r"App\Jobs\Mail", "it's $HOME", "ends ", "a  b", "'q'", "a\u{202e}'\\b", "-n", "~"];
    keys.iter().for_each(|key| acquire(&home, key, "NOTE"));
    assert!(home.run("list").out.contains("\nApp\\Jobs\\Mail "), "a pipe gets keys verbatim");

    let shown = home.start_in_terminal("/bin/sh", r#""$PROGRAM" list"#).end();
    let cells = shown.out.lines().filter_map(|line| Some(line.split_once("NOTE")?.0));
    let script: String = cells.map(|cell| format!("lockctl inspect --json -- {cell}\n")).collect();
    let found = home.bash(&script).json();
    for key in keys {
        assert!(
            found.iter().any(|held| held["key"] == key && held["live"] == 1),
            "{key}: {script}"
        );
    }
}

#[test]
fn table_is_aligned_and_not_padded_to_its_longest_cell() {
    let home = Home::new();
    let long = "x".repeat(4000);
    for (key, note) in [("abcdef", "host"), ("日本語", "host"), ("long", &long)] {
        acquire(&home, key, note);
    }
    let table = home.run("list").out;
    assert!(table.contains("\nabcdef  host  ") && table.contains("\n日本語  host  "), "{table}");
    assert!(table.contains(&long) && table.len() < 5000, "{table}");
}

#[test]
fn write_errors_are_reported() {
    let home = Home::new();
    acquire(&home, "k", "");
    for args in [
        "list --json",
        "list",
        "inspect k",
        "inspect free",
        "watch k",
        "man",
        "completions bash",
        "schema postgres",
        "--help",
        "acquire other --json --ttl 10m --token-file token",
    ] {
        let ended = home.bash(&format!(r#"timeout 30 "$PROGRAM" {args} >/dev/full"#));
        ended.assert(74, "failed to write to standard output");
    }
    assert!(!home.path("token").exists());
    assert_eq!(home.run("inspect other").code, Some(1), "a failed `acquire` keeps no lock");
}

#[test]
fn closed_pipe_is_not_an_error_and_hides_none() {
    let home = Home::new();
    acquire(&home, "k", "");
    for (args, code) in [("list --json", 0), ("watch k", 0), ("man", 0), ("inspect free", 1)] {
        let (_, writer) = std::io::pipe().unwrap();
        let mut command = home.lockctl(args.split(' '));
        let ended = Running(command.stdout(writer).stderr(Stdio::piped()).spawn().unwrap()).end();
        assert_eq!(ended.assert(code, "").err, "", "{args}");
    }
}

#[test]
fn misplaced_url_does_not_reveal_its_password() {
    let home = Home::new();
    let port = lock_harness::Port::reserve();
    let host = format!("127.0.0.1:{}", port.number());
    for url in [&format!("redis://:s3cret@{host}"), &format!("postgres://{host}?password=s3cret")] {
        for args in [
            "--provider URL list",
            "doctor URL",
            "URL list",
            "inspect URL",
            "man URL",
            "schema URL",
            "run k --ttl URL -- true",
            "run k --uri=URL -- true",
            "run k -- URL",
            "renew k --token-file URL",
            "acquire URL --ttl 10m --token-file token -v",
        ] {
            let ended = home.run(&args.replace("URL", url));
            assert!(!format!("{ended:?}").contains("s3cret"), "{args}: {ended:?}");
        }
        for variable in ["LOCK_DEFAULT", "LOCK_DEFAULT=a LOCK_A_URL_FILE"] {
            let ended = home.bash(&format!("{variable}='{url}' lockctl list")).assert(78, "");
            assert!(!ended.err.contains("s3cret"), "{ended:?}");
        }
    }
    // An example in a message is not a secret.
    home.run("--url host=db list").assert(78, "scheme://user:password@host");
}

#[test]
fn messages_contain_no_raw_control_characters() {
    let home = Home::new();
    let odd = "a\x1b[2J\nlockctl: forged\u{202e}";
    for args in [
        &["run", "k", "--", odd][..],
        &["renew", "k", "--token-file", odd],
        &["acquire", "a\u{202e}b", "--ttl", "10m", "--token-file", "token", "--note", odd],
        &["run", "a\u{202e}b", "--no-wait", "--", "true"],
        &["list"],
        &["doctor", odd],
        &["run", "k", "--ttl", odd, "--", "true"],
    ] {
        let ended = Ended::from(home.lockctl(args).output().unwrap());
        assert_printable(&ended);
        assert!(!ended.err.contains("\nlockctl: forged"), "{ended:?}");
    }
    let not_text = std::ffi::OsStr::from_bytes(b"\xff\x1b");
    assert_printable(&Ended::from(home.lockctl(["inspect"]).arg(not_text).output().unwrap()));
}

#[test]
fn verbose_logs_lock_events() {
    let home = Home::new();
    let logged = home.run("run k -v -- true").assert(0, "using the local file").err;
    assert!(logged.contains("released") && !logged.contains("request"), "{logged}");
    home.run("run k -vv -- true").assert(0, "request");
}

/// The command fills the pipe, so printing a log line would block until the test reads it.
#[test]
fn blocked_log_does_not_stop_renewals() {
    let home = Home::new();
    let script = "echo > started; timeout 8 cat /dev/zero >&2; echo > finished";
    let mut running = home.start("run k -vv --ttl 6s", script);
    home.read("started");
    home.read("finished");
    running.0.stderr.take().unwrap().read_to_end(&mut Vec::new()).unwrap();
    running.end().assert(0, "");
}
