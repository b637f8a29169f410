//! What `lockctl` reports when the store is slow to respond.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use std::{fs, thread};

use jiff::Timestamp;
use lock_harness::proxy::{Action, Proxy};
use lock_harness::redis::Server;

use serde_json::{Value, json};

use crate::support::{Ended, Home};

#[test]
fn own_grant_is_not_reported_as_another_holder() {
    let home = Home::new();
    let server = Server::start();
    // A job makes several requests between the grant and the start of its command.
    let proxy = Proxy::with_filter(Some(server.port), |connection| {
        connection.delay(Duration::from_millis(700));
        |_, _: &[u8]| Action::Forward
    });
    let url = format!("redis://127.0.0.1:{}?connect_timeout=60s", proxy.port);
    let ended =
        home.run(&format!("--url {url} --request-timeout 60s run k --once-per hour -- true"));
    assert!(ended.code == Some(0) && !ended.err.contains("holds the lock"), "{ended:?}");
}

#[test]
fn another_holder_with_the_same_note_is_reported() {
    let home = Home::new();
    home.run("acquire k --ttl 10m --token-file first --note backup").assert(0, "");
    for waiter in
        ["run k --note backup --wait 3s -- true", "acquire k --ttl 10m --token-file t --wait 3s"]
    {
        home.run(waiter).assert(75, "backup holds the lock; waiting");
    }
}

/// Writes a kubeconfig for an API server on this port, and returns the store's URL.
fn kubernetes_url(home: &Home, port: u16) -> String {
    let config = json!({
        "current-context": "c",
        "clusters": [{ "name": "c", "cluster": { "server": format!("http://127.0.0.1:{port}") } }],
        "users": [{ "name": "u", "user": { "token": "t" } }],
        "contexts": [{ "name": "c", "context": { "cluster": "c", "user": "u" } }],
    });
    let path = home.path("kubeconfig");
    fs::write(&path, config.to_string()).unwrap();
    format!("kubernetes://default?kubeconfig={}", path.display())
}

fn assert_every_store_names_connect_timeout(port: u16) {
    let home = Home::new();
    let address = format!("127.0.0.1:{port}");
    let urls = [
        (cfg!(feature = "redis"), format!("redis://{address}?")),
        (cfg!(feature = "redis"), format!("rediss://{address}?")),
        (cfg!(feature = "redis"), format!("redis+cluster://{address}?")),
        (cfg!(feature = "postgres"), format!("postgres://app@{address}/app?")),
        (cfg!(feature = "mysql"), format!("mysql://app@{address}/app?")),
        (cfg!(feature = "etcd"), format!("etcd://{address}?")),
        (cfg!(feature = "kubernetes"), kubernetes_url(&home, port) + "&"),
    ];
    let unhelpful: Vec<_> = urls
        .iter()
        .filter(|(is_built, _)| *is_built)
        .map(|(_, url)| (url, home.run(&format!("--url {url}connect_timeout=200ms doctor"))))
        .filter(|(_, ended)| ended.code != Some(69) || !ended.err.contains("`connect_timeout`"))
        .collect();
    assert!(unhelpful.is_empty(), "{unhelpful:#?}");
}

#[test]
fn slow_login_names_connect_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_every_store_names_connect_timeout(silent.local_addr().unwrap().port());
}

/// Linux does not answer a TCP handshake while the listener's backlog is full.
#[tokio::test]
async fn slow_handshake_names_connect_timeout() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = socket.listen(0).unwrap();
    let address = listener.local_addr().unwrap();
    let _backlog = TcpStream::connect(address).unwrap();
    assert_every_store_names_connect_timeout(address.port());
}

/// Runs `doctor` against an API server whose version arrives after `delay`, and which answers every
/// review of access or of rules with `review`. It forbids all requests for Leases.
fn kubernetes_doctor(delay: Duration, review: Value) -> Ended {
    let home = Home::new();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = kubernetes_url(&home, listener.local_addr().unwrap().port());
    thread::spawn(move || {
        for stream in listener.incoming() {
            let _ = respond(&stream.unwrap(), delay, &review);
        }
    });
    home.run(&format!("--url {url} doctor"))
}

fn respond(mut stream: &TcpStream, delay: Duration, review: &Value) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
    reader.read_exact(&mut vec![0; length.map_or(0, |length| length.parse().unwrap())])?;

    let date = Timestamp::now().strftime("%a, %d %b %Y %T GMT");
    let path = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
    let (code, body) = match path.rsplit('/').next().unwrap() {
        "v1" => (200, json!({ "kind": "APIResourceList" })),
        "version" => {
            thread::sleep(delay);
            (200, json!({ "gitVersion": "v1.34.0" }))
        }
        "selfsubjectrulesreviews" | "selfsubjectaccessreviews" => {
            (201, json!({ "status": review }))
        }
        _ => (403, json!({ "kind": "Status", "reason": "Forbidden", "message": "forbidden" })),
    };
    write!(stream, "HTTP/1.1 {code} -\r\nDate: {date}\r\nConnection: close\r\n\r\n{body}")
}

#[test]
#[cfg_attr(not(feature = "kubernetes"), ignore = "needs the `kubernetes` feature")]
fn slow_api_server_has_no_clock_skew() {
    let report = kubernetes_doctor(Duration::from_secs(2), json!({ "allowed": true })).out;
    assert!(report.contains("Kubernetes v1.34.0") && !report.contains("clock is"), "{report}");
}

#[test]
#[cfg_attr(not(feature = "kubernetes"), ignore = "needs the `kubernetes` feature")]
fn permission_check_that_timed_out_is_not_a_denial() {
    let review = json!({ "allowed": false, "evaluationError": "webhook timed out" });
    let report = kubernetes_doctor(Duration::ZERO, review).assert(1, "problems found: 1\n").out;
    assert!(report.contains("webhook timed out"), "{report}");
    assert!(!report.contains("may not") && !report.contains("lacks a permission"), "{report}");

    let report = kubernetes_doctor(Duration::ZERO, json!({ "allowed": false })).out;
    assert!(report.contains("may not `get`") && report.contains("lacks a permission"), "{report}");
}

/// Beside a webhook authorizer, the server marks every list of rules as incomplete.
#[test]
#[cfg_attr(not(feature = "kubernetes"), ignore = "needs the `kubernetes` feature")]
fn user_without_a_role_fails_although_the_rules_are_incomplete() {
    let review = json!({ "allowed": false, "incomplete": true });
    let report = kubernetes_doctor(Duration::ZERO, review).assert(1, "problems found").out;
    assert!(report.contains("warn  this user may not `get`"), "{report}");
    assert!(
        report.contains("?     it is unknown whether this user has rights on named"),
        "{report}"
    );

    let rules = json!([{ "resources": ["leases"], "resourceNames": ["k"] }]);
    let review = json!({ "allowed": false, "incomplete": true, "resourceRules": rules });
    let report = kubernetes_doctor(Duration::ZERO, review).out;
    assert!(report.contains("no test lock was tried"), "{report}");
}
