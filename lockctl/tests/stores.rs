//! The binary against every store, with and without TLS.
//!
//! A workspace build gives lockctl features that `cargo install` does not. `cargo xtask check` pins
//! the difference, and a release sets `LOCK_TEST_LOCKCTL` to test an installed binary.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

use std::io::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use lock_harness::redis::{Cluster, Sentinels};
use lock_harness::{
    Process, Signal, Tls, ca, certificate, directory, etcd, kubernetes, mysql, postgres, redis,
    wait_until,
};

/// Connecting can be slow while dozens of servers start.
const PATIENT: &str = "connect_timeout=60s";

fn binary() -> PathBuf {
    let path = std::env::var_os("LOCK_TEST_LOCKCTL");
    let path = path.unwrap_or(env!("CARGO_BIN_EXE_lockctl").into());
    std::path::absolute(path).unwrap()
}

/// Prepares `lockctl`, as a user with an empty environment.
fn lockctl(home: &Path, url: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", home);
    command.env("LOCK_STORE_URL", url).current_dir(home).stdin(Stdio::null());
    command.args(["--provider", "store"]).args(arguments);
    command
}

/// Prepares `lockctl run` for a shell script.
fn run(home: &Path, url: &str, arguments: &[&str], script: &str) -> Command {
    lockctl(home, url, &[&["run", "--ttl", "1m"], arguments, &["-c", script]].concat())
}

/// Runs a command to its end, checks its exit code, and returns its standard error.
#[track_caller]
fn exits_with(code: i32, mut command: Command) -> String {
    let output = command.output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{errors}");
    errors
}

/// Checks that a second invocation runs its command only after the first has finished.
fn excludes(url: &str) {
    let home = directory();
    let run = |arguments: &[&str], script: &str| run(home.path(), url, arguments, script);
    let token = |file: &str| {
        let text = std::fs::read_to_string(home.path().join(file)).ok()?;
        text.strip_suffix('\n')?.parse::<u64>().ok()
    };
    // Fails with lockctl's own message if the store is unreachable.
    exits_with(0, run(&["k"], "true"));

    let (input, hold) = std::io::pipe().unwrap();
    let script = "echo $LOCK_HELD_FENCING_TOKEN > first; read -r _; touch finished";
    let mut holder = Process::spawn(run(&["k"], script).stdin(input));
    wait_until(|| token("first").is_some() || !holder.is_running());
    let log = home.path().join("log");
    let script = "test -e finished && echo $LOCK_HELD_FENCING_TOKEN > second";
    let mut waiter = Process::server(&mut run(&["k"], script), &log, Signal::KILL);
    waiter.wait_until_ready(|| std::fs::read_to_string(&log).unwrap().contains("waiting"));

    exits_with(75, run(&["k", "--no-wait"], "touch intruded"));
    assert!(!home.path().join("intruded").exists());
    exits_with(0, run(&["another", "--no-wait"], "true"));
    assert!(waiter.is_running(), "the waiter has not waited");

    drop(hold);
    wait_until(|| !holder.is_running() && !waiter.is_running());
    assert!(holder.wait().success() && waiter.wait().success());
    assert!(token("second").unwrap() > token("first").unwrap());
    exits_with(0, run(&["k", "--no-wait"], "true"));
}

/// Checks that each permit is shown with its own seat, rather than its position.
fn shows_seats(url: &str) {
    let home = directory();
    let output = |arguments: &str| {
        let arguments: Vec<_> = arguments.split(' ').collect();
        String::from_utf8(lockctl(home.path(), url, &arguments).output().unwrap().stdout).unwrap()
    };
    for seat in 0..3 {
        let acquire =
            format!("acquire pool --permits 3 --ttl 1h --token-file {seat} --note n{seat}");
        assert!(output(&format!("{acquire} --json")).contains(&format!("\"seat\":{seat}")));
    }
    output("release pool --token-file 0");

    for subcommand in ["inspect", "list"] {
        let table = output(&format!("{subcommand} pool"));
        let json: serde_json::Value =
            serde_json::from_str(&output(&format!("{subcommand} pool --json"))).unwrap();
        for seat in [1, 2] {
            let note = format!("n{seat}");
            let row = table.lines().find(|row| row.contains(&note)).unwrap();
            assert!(row.contains(&format!("seat {seat} of 3")), "{table}");
            let holders = json["holders"].as_array().unwrap();
            let holder = holders.iter().find(|holder| holder["note"] == note).unwrap();
            assert!(holder["seat"] == seat && holder["mode"] == "1 of 3", "{json}");
        }
    }
}

/// Checks exclusion with the test CA, and that the server is rejected without it.
fn excludes_over_tls(url: &str) {
    excludes(&format!("{url}&ca={}", ca().display()));
    let home = directory();
    for untrusting in [url.to_owned(), format!("{url}&ca={}", certificate("self.crt").display())] {
        let errors = exits_with(78, run(home.path(), &untrusting, &["k"], "touch ran"));
        assert!(errors.contains("certificate"), "{errors}");
        assert!(!home.path().join("ran").exists());
    }
}

fn hosts(name: &str, servers: &[redis::Server]) -> String {
    servers.iter().map(|server| format!("{name}:{}", server.port)).collect::<Vec<_>>().join(",")
}

#[test]
fn sqlite() {
    let directory = directory();
    let url = format!("sqlite://{}", directory.path().join("locks.db").display());
    excludes(&url);
    shows_seats(&url);
}

#[test]
fn redis() {
    let server = redis::Server::start();
    let url = format!("{}?{PATIENT}", server.url());
    excludes(&url);
    shows_seats(&url);
}

#[test]
fn sentinel() {
    let sentinels = Sentinels::start(Duration::from_secs(60));
    excludes(&format!("{}?{PATIENT}", sentinels.url()));
}

#[test]
fn cluster() {
    let cluster = Cluster::start(60_000);
    excludes(&format!("{}?{PATIENT}", cluster.url()));
}

#[test]
fn redlock() {
    let servers = [(); 3].map(|()| redis::Server::start());
    excludes(&format!("redlock://{}?{PATIENT}&node_timeout=1s", hosts("127.0.0.1", &servers)));
}

#[test]
fn postgres() {
    let server = postgres::Server::start();
    let url = format!("{}?migrate=on&{PATIENT}", server.url());
    excludes(&url);
    shows_seats(&url);
}

#[test]
fn mysql() {
    let server = mysql::Server::start();
    excludes(&format!("{}?migrate=on&{PATIENT}", server.url()));
}

#[test]
fn etcd() {
    let cluster = etcd::Cluster::single(&[]);
    let url = format!("{}&{PATIENT}", cluster.url());
    excludes(&url);
    shows_seats(&url);

    // An election restarts the gap, so the time of the last run is unknown.
    let home = directory();
    let spaced = || exits_with(0, run(home.path(), &url, &["job", "--at-least", "1h"], "true"));
    spaced();
    let skipped = spaced();
    assert!(skipped.contains("elects a leader") && !skipped.contains("ago"), "{skipped}");
}

/// The fencing tokens of the other stores are timestamps. etcd's stay near the time of its first
/// lock.
#[test]
fn etcd_that_has_been_in_use_for_a_year() {
    let cluster = etcd::Cluster::single(&[]);
    let home = directory();
    let last_year = SystemTime::UNIX_EPOCH.elapsed().unwrap() - Duration::from_hours(365 * 24);
    cluster.run(&format!("put {}%store/base {}", etcd::PREFIX, last_year.as_micros()));
    let url = format!("{}&{PATIENT}", cluster.url());
    let output = |arguments: &str| {
        let arguments: Vec<_> = arguments.split(' ').collect();
        String::from_utf8(lockctl(home.path(), &url, &arguments).output().unwrap().stdout).unwrap()
    };

    output("acquire fresh --ttl 1h --token-file token");
    // Another TTL moves the lock to a new lease.
    output("renew fresh --ttl 2h --token-file token");
    let listed: serde_json::Value = serde_json::from_str(&output("list --json")).unwrap();
    assert!(listed["holders"][0]["held_for_s"].as_f64().unwrap() < 3_600.0, "{listed}");
    assert_eq!(output("list --held-longer-than 1h"), "");
    let report = output("doctor");
    assert!(report.contains("acquiring takes") && !report.contains("clock differs"), "{report}");
}

#[test]
fn etcd_with_tls() {
    let options = etcd::Options { size: 1, tls: Some(Tls::ANY), ..etcd::Options::default() };
    let cluster = etcd::Cluster::with(options);
    let url = cluster.url();
    excludes_over_tls(&format!("{}&{PATIENT}", url.split_once("&ca=").unwrap().0));
}

#[test]
fn kubernetes() {
    let server = kubernetes::Server::start();
    excludes(&format!("{}&{PATIENT}", server.url()));
    keeps_the_token_file_after_a_change_of_namespace(&server);
}

fn keeps_the_token_file_after_a_change_of_namespace(server: &kubernetes::Server) {
    let home = directory();
    let file = server.kubeconfig(server.port, kubernetes::ADMIN);
    let url = format!("kubernetes://?kubeconfig={}&{PATIENT}", file.display());
    let command = |verb| lockctl(home.path(), &url, &[verb, "moved", "--token-file", "token"]);
    let mut acquire = command("acquire");
    acquire.args(["--ttl", "30m"]);
    exits_with(0, acquire);
    let original = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, original.replace(kubernetes::NAMESPACE, "default")).unwrap();
    assert!(exits_with(76, command("release")).contains(kubernetes::NAMESPACE));
    std::fs::write(&file, original).unwrap();
    exits_with(0, command("release"));
}

/// The whole conformance suite with no options, on a server with its default settings.
mod conformance {
    use super::*;

    fn passes(url: &str) {
        let home = directory();
        exits_with(0, lockctl(home.path(), url, &["migrate"]));
        let output = lockctl(home.path(), url, &["conformance"]).output().unwrap();
        let report = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{report}");
        assert!(!report.contains("warning: lost"), "provoked warnings should be hidden: {report}");
        // A run that skips nearly everything would succeed too.
        let passed = report.rsplit_once(" passed, ").and_then(|(start, _)| start.rsplit_once(' '));
        assert!(passed.unwrap().1.parse::<usize>().unwrap() >= 200, "{report}");
        std::io::stderr().write_all(report.as_bytes()).unwrap();
    }

    #[test]
    #[ignore = "runs in `cargo xtask test conformance-command`"]
    fn on_redis() {
        let server = redis::Server::start();
        passes(&server.url());
    }

    #[test]
    #[ignore = "runs in `cargo xtask test conformance-command`"]
    fn on_postgres() {
        let server = postgres::Server::start();
        passes(&server.url());
    }

    #[test]
    #[ignore = "runs in `cargo xtask test conformance-command`"]
    fn on_mysql() {
        let server = mysql::Server::start();
        passes(&server.url());
    }

    #[test]
    #[ignore = "runs in `cargo xtask test conformance-command`"]
    fn on_sqlite() {
        let directory = directory();
        passes(&format!("sqlite://{}", directory.path().join("locks.db").display()));
    }

    #[test]
    #[ignore = "runs in `cargo xtask test conformance-command`"]
    fn on_etcd() {
        let cluster = etcd::Cluster::single(&[]);
        passes(&cluster.url());
    }

    #[test]
    #[ignore = "runs in `cargo xtask test conformance-command`"]
    fn on_kubernetes() {
        let server = kubernetes::Server::start();
        passes(&server.url());
    }
}

fn redis_with_tls(tls: Tls, host: &str) {
    let server = redis::Server::tls(tls);
    excludes_over_tls(&format!("rediss://{host}:{}?{PATIENT}", server.port));
}

fn sentinel_with_tls(tls: Tls, host: &str) {
    let servers = Sentinels::tls(tls);
    let hosts = hosts(host, &servers.sentinels);
    excludes_over_tls(&format!("rediss+sentinel://{hosts}/{}?{PATIENT}", Sentinels::SERVICE));
}

fn cluster_with_tls(tls: Tls, host: &str) {
    let cluster = Cluster::tls(tls);
    excludes_over_tls(&format!("rediss+cluster://{}?{PATIENT}", hosts(host, &cluster.servers)));
}

fn redlock_with_tls(tls: Tls, host: &str) {
    let servers = [(); 3].map(|()| redis::Server::tls(tls));
    excludes_over_tls(&format!("redlocks://{}?{PATIENT}&node_timeout=1s", hosts(host, &servers)));
}

fn postgres_with_tls(tls: Tls, host: &str) {
    let server = postgres::Server::tls(tls, &[]);
    server.add_rule("hostnossl all all all reject");
    server.psql("CREATE ROLE locks LOGIN SUPERUSER PASSWORD 's3cret'");
    let url = format!(
        "postgres://locks:s3cret@{host}:{}/postgres?migrate=on&{PATIENT}\
         &sslmode=require&channel_binding=require",
        server.port
    );
    excludes_over_tls(&url);

    let home = directory();
    let log = home.path().join("log");
    let mut watch = lockctl(home.path(), &format!("{url}&ca={}", ca().display()), &["watch", "k"]);
    let mut watch = Process::server(&mut watch, &log, Signal::KILL);
    watch.wait_until_ready(|| std::fs::read_to_string(&log).unwrap().contains("nobody"));
    watch.signal(Signal::TERM);
    assert_eq!(watch.wait().signal(), Some(Signal::TERM.as_raw()));

    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'locks'";
    wait_until(|| server.psql(sessions) == "0");
    assert!(!server.log().contains("could not receive data"), "{}", server.log());
}

fn mysql_with_tls(tls: Tls, host: &str) {
    let server = mysql::Server::tls(tls);
    let port = server.port;
    excludes_over_tls(&format!(
        "mysql://app:s3cret@{host}:{port}/app?migrate=on&{PATIENT}&sslmode=require"
    ));
}

/// Declares a module with a test for each of the functions above.
macro_rules! tests {
    ($module:ident, $tls:expr, $host:expr, [$($store:ident),*]) => {
        mod $module {
            use lock_harness::Tls;
            $(#[test] fn $store() { super::$store($tls, $host); })*
        }
    };
}

tests!(
    only_1_2,
    Tls::V1_2,
    "localhost",
    [
        redis_with_tls,
        sentinel_with_tls,
        cluster_with_tls,
        redlock_with_tls,
        postgres_with_tls,
        mysql_with_tls
    ]
);

tests!(
    only_1_3,
    Tls::V1_3,
    "localhost",
    [
        redis_with_tls,
        sentinel_with_tls,
        cluster_with_tls,
        redlock_with_tls,
        postgres_with_tls,
        mysql_with_tls
    ]
);

// As at many managed services: RSA, an intermediate CA, and an IP address in the URL.
tests!(
    rsa_chain,
    Tls::V1_2.presenting("chain"),
    "127.0.0.1",
    [redis_with_tls, postgres_with_tls, mysql_with_tls]
);

/// A table that other applications have filled is not scanned to its end.
#[cfg(feature = "dynamodb")]
#[test]
fn dynamodb() {
    use lock_harness::dynamodb::{Server, url};

    let server = Server::start();
    excludes(&format!("{}&{PATIENT}", server.url()));

    let relay = lock_harness::http::Relay::new(move |request| {
        let body = request.text().replace(r#""Limit":1000"#, r#""Limit":1"#);
        request.clone().with_body(&body).send_to(server.port).ok()
    });
    for (list, expected) in [("on", 1), ("off", 0)] {
        let url = format!("{}&{PATIENT}&list={list}", url("locks", relay.port));
        let output = lockctl(directory().path(), &url, &["doctor"]).output().unwrap().stdout;
        let output = String::from_utf8(output).unwrap();
        assert!(output.contains("time to live is off") && !output.contains("failed"), "{output}");
        let mut requests = relay.take_requests();
        requests.retain(|it| it.header("x-amz-target").is_some_and(|it| it.ends_with("Scan")));
        assert_eq!(requests.len(), expected);
    }
}

#[cfg(feature = "s3")]
#[test]
fn s3() {
    let server = lock_harness::minio::Server::start();
    excludes(&format!("{}&{PATIENT}", lock_harness::minio::url("locks/app", server.port)));
}

#[cfg(feature = "s3")]
#[test]
fn doctor_refuses_a_server_that_has_passed_before_and_writes_no_lock() {
    use lock_harness::http::Relay;
    use lock_harness::minio::{Server, unsigned, url};

    let server = Server::start();
    let port = server.port;
    let relay = Relay::to(port);
    let url = format!("{}&{PATIENT}", url("locks/app", relay.port));
    let home = directory();
    exits_with(0, run(home.path(), &url, &["k"], "true"));

    relay.script(move |request| unsigned(request).without("if-match").send_to(port).ok());
    relay.take_requests();
    exits_with(1, lockctl(home.path(), &url, &["doctor"]));
    let errors = exits_with(78, run(home.path(), &url, &["k"], "true"));
    assert!(errors.contains("not safe for locks"), "{errors}");
    assert!(relay.take_requests().iter().all(|it| !it.target().contains("/app/locks/")));
}

#[cfg(feature = "azure")]
#[test]
fn azure() {
    let server = lock_harness::azurite::Server::start();
    excludes(&format!("{}&{PATIENT}", lock_harness::azurite::url("locks/app", server.port)));
}
