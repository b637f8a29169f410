//! AWS's variables and files, TLS and proxies. Each client is a child process with an environment
//! of its own, in which every service is a mock on loopback.

#![allow(clippy::print_stdout, reason = "the child reports its result")]

use std::fs;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use lock_core::LockClient;
use lock_core::registry::ProviderRegistry;
use lock_harness::dynamodb::{LOGIN, Server};
use lock_harness::http::{Message, Relay};
use lock_harness::proxy::{Action, Direction};
use lock_harness::{Proxy, ca, directory, run_isolated};
use serde_json::json;
use tempfile::TempDir;

use crate::support::{self, Table, forward, key_id, refusal};

#[tokio::test]
#[ignore = "not a test: the child process of the other tests in this file"]
async fn child() {
    let Ok(url) = std::env::var("CHILD_URL") else { return };
    let run = async {
        let locks = match url.contains("connect=lazy") {
            true => {
                ProviderRegistry::new().register(lock_dynamodb::factory())?.connect(&url).await?
            }
            false => LockClient::new(support::connect(&url).await?),
        };
        let mut lock = locks.lock("k");
        if std::env::var_os("CHILD_NO_WAIT").is_some() {
            lock = lock.no_wait();
        }
        lock.run(async |_| ()).await
    };
    match run.await {
        Ok(()) => println!("result: locked"),
        Err(error) => println!("result: {:?}: {error:#}", error.kind()),
    }
}

/// A machine with a home directory, a table, and an instance role that no test may use.
struct Machine {
    home: TempDir,
    table: Table,
    metadata: Relay,
}

impl Machine {
    fn new() -> Self {
        let metadata = Relay::new(|_| Some(Message::response(403, "")));
        Self { home: directory(), table: Table::new(), metadata }
    }

    /// Writes a file in the home directory, and returns its path.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.home.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    /// Runs a lock on the table, given the URL's options. Returns the result.
    fn run(&self, options: &str, variables: &[(&str, &str)]) -> String {
        let table = &self.table.name;
        self.run_at(&format!("dynamodb://{table}?connect_timeout=60s{options}"), variables)
    }

    fn run_at(&self, url: &str, variables: &[(&str, &str)]) -> String {
        let endpoint = self.table.relay.url();
        let own =
            [("CHILD_URL", url), ("AWS_ENDPOINT_URL", &endpoint), ("AWS_REGION", "eu-west-1")];
        let variables = [&own, variables].concat();
        run_isolated("environment::child", self.home.path(), &self.metadata, &variables)
    }

    /// Returns the keys that have signed requests since the last call, without repetitions.
    fn take_keys(&self) -> Vec<String> {
        let requests = self.table.relay.take_requests();
        let signed = requests.iter().filter(|request| request.line.starts_with("POST"));
        let mut keys = Vec::from_iter(signed.map(key_id));
        keys.dedup();
        keys
    }
}

fn in_an_hour() -> String {
    humantime::format_rfc3339_seconds(SystemTime::now() + Duration::from_hours(1)).to_string()
}

const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "VARIABLE"), ("AWS_SECRET_ACCESS_KEY", "s3cret")];

#[test]
fn keys_come_from_variables_a_profile_or_a_process() {
    let machine = Machine::new();
    let keys = json!({ "Version": 1, "AccessKeyId": "PROCESS", "SecretAccessKey": "s3cret" });
    let keys = machine.write("keys.json", &keys.to_string());
    machine.write(".aws/config", &format!("[profile tool]\ncredential_process = cat {keys}\n"));
    let profile = "[default]\naws_access_key_id = FILE\naws_secret_access_key = s3cret\n";
    machine.write(".aws/credentials", profile);
    for (options, variables, expected) in [
        ("", &KEYS[..], "VARIABLE"),
        ("", &[], "FILE"),
        ("", &[("AWS_PROFILE", "tool")], "PROCESS"),
        ("", &[("AWS_DEFAULT_PROFILE", "tool")], "PROCESS"),
        ("&profile=tool", &KEYS, "PROCESS"),
    ] {
        assert_eq!(machine.run(options, variables), "locked");
        assert_eq!(machine.take_keys(), [expected]);
    }
    assert!(machine.metadata.take_requests().is_empty());
}

/// Returns the response of a container's agent, or of the metadata service.
fn role_keys() -> Message {
    let keys = json!({
        "Code": "Success", "AccessKeyId": "TASK", "SecretAccessKey": "s3cret", "Token": "s3cret",
        "Expiration": in_an_hour(),
    });
    Message::response(200, &keys.to_string())
}

#[test]
fn a_first_login_waits_for_a_throttling_agent() {
    let machine = Machine::new();
    let first = OnceLock::new();
    let agent = Relay::new(move |_| {
        let is_throttling = first.get_or_init(Instant::now).elapsed() < Duration::from_secs(2);
        Some(if is_throttling {
            Message::response(429, "").with("retry-after", "2")
        } else {
            role_keys()
        })
    });
    assert_eq!(machine.run("", &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent.url())]), "locked");
    assert_eq!(agent.take_requests().len(), 2);
}

#[test]
fn a_lazy_client_names_the_login_that_it_is_waiting_for() {
    let machine = Machine::new();
    let agent = Relay::new(|_| Some(Message::response(503, "")));
    let variables =
        [("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent.url()), ("CHILD_NO_WAIT", "yes")];
    let result = machine.run("&connect=lazy", &variables);
    assert!(result.starts_with("Unavailable") && result.contains("responded with 503"), "{result}");

    // A waiting caller outlasts the timeout of its first request.
    let first = OnceLock::new();
    agent.script(move |_| {
        let is_down = first.get_or_init(Instant::now).elapsed() < Duration::from_secs(6);
        Some(if is_down { Message::response(503, "") } else { role_keys() })
    });
    assert_eq!(machine.run("&connect=lazy", &variables[..1]), "locked");
}

/// Answers like the metadata service of a machine that has a role.
fn instance_role(request: &Message) -> Option<Message> {
    Some(match request.target().rsplit('/').next() {
        Some("role") => role_keys(),
        _ => Message::response(200, "role").with("x-aws-ec2-metadata-token-ttl-seconds", "600"),
    })
}

/// The file's keys may belong to another account, which has other locks.
#[test]
fn an_empty_variable_hides_the_credentials_file() {
    let machine = Machine::new();
    let profile =
        |id| format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = s3cret");
    machine.write(".aws/credentials", &profile("FILE"));
    let hidden = [("AWS_SHARED_CREDENTIALS_FILE", ""), ("AWS_WEB_IDENTITY_TOKEN_FILE", "")];
    for options in ["", "&profile=default"] {
        let result = machine.run(options, &hidden[..1]);
        assert!(
            result.starts_with("Denied") && result.contains("is empty, which hides"),
            "{result}"
        );
    }

    machine.metadata.script(instance_role);
    for variables in [&hidden[..1], &hidden] {
        assert_eq!(machine.run("", variables), "locked");
        assert_eq!(machine.take_keys(), ["TASK"]);
    }

    machine.write(".aws/config", &profile("CONFIG"));
    assert_eq!(machine.run("", &hidden[..1]), "locked");
    assert_eq!(machine.take_keys(), ["CONFIG"]);
}

#[test]
fn other_empty_credentials_count_as_unset() {
    let machine = Machine::new();
    machine.metadata.script(instance_role);
    let empty = [
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AWS_ROLE_ARN",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    ];
    let empty = empty.map(|name| (name, ""));
    assert_eq!(machine.run("", &empty), "locked");
    assert_eq!(machine.take_keys(), ["TASK"]);

    let sts = Relay::new(assume_role);
    let pod = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &*machine.write("token", "POD")),
        ("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/worker"),
        ("AWS_ENDPOINT_URL_STS", &sts.url()),
    ];
    assert_eq!(machine.run("", &[&empty[..], &pod].concat()), "locked");
    assert_eq!(machine.take_keys(), ["POD"]);

    let profile = "[default]\naws_access_key_id = FILE\naws_secret_access_key = s3cret\n";
    machine.write(".aws/credentials", profile);
    for options in ["", "&profile=default"] {
        assert_eq!(machine.run(options, &empty), "locked");
        assert_eq!(machine.take_keys(), ["FILE"]);
    }
}

#[test]
fn a_silent_proxy_is_named() {
    let machine = Machine::new();
    let proxy = Proxy::with_filter(None, |_| |_, _: &[u8]| Action::Discard);
    let proxy = format!("http://127.0.0.1:{}", proxy.port);
    let endpoint = format!("https://localhost:{}", machine.table.relay.port);
    let url = format!("dynamodb://{LOGIN}@locks?connect_timeout=8s&endpoint={endpoint}");
    let result =
        machine.run_at(&url, &[("HTTPS_PROXY", &proxy), ("AWS_CA_BUNDLE", ca().to_str().unwrap())]);
    assert!(
        result.starts_with("Unavailable: timed out") && result.contains("`HTTPS_PROXY`"),
        "{result}"
    );
}

#[test]
fn a_container_gets_its_keys_without_the_proxy() {
    let machine = Machine::new();
    let agent = Relay::new(|_| Some(role_keys()));
    let proxy = machine.metadata.url();
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent.url()),
        ("HTTPS_PROXY", &proxy),
        ("HTTP_PROXY", &proxy),
    ];
    assert_eq!(machine.run("", &variables), "locked");
    assert_eq!(machine.take_keys(), ["TASK"]);
    assert!(machine.metadata.take_requests().is_empty());
}

/// Returns keys that are named after the token in a request to STS.
fn assume_role(request: &Message) -> Option<Message> {
    let token = request.text().split_once("WebIdentityToken=")?.1.split('&').next()?;
    let keys = format!(
        "<AccessKeyId>{token}</AccessKeyId><SecretAccessKey>s3cret</SecretAccessKey>\
         <SessionToken>s3cret</SessionToken><Expiration>{}</Expiration>",
        in_an_hour()
    );
    let name = "AssumeRoleWithWebIdentity";
    let result = format!("<{name}Result><Credentials>{keys}</Credentials></{name}Result>");
    Some(Message::response(200, &format!("<{name}Response>{result}</{name}Response>")))
}

fn run_as_pod(machine: &Machine, sts: &Relay) -> String {
    run_as_pod_at(machine, sts, &format!("dynamodb://{}?connect_timeout=60s", machine.table.name))
}

fn run_as_pod_at(machine: &Machine, sts: &Relay, url: &str) -> String {
    let variables = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &*machine.write("token", "FIRST")),
        ("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/worker"),
        ("AWS_ENDPOINT_URL_STS", &sts.url()),
    ];
    machine.run_at(url, &variables)
}

#[test]
fn a_rotated_token_file_is_read_again() {
    let machine = Machine::new();
    let token = machine.home.path().join("token");
    machine.table.relay.script(move |request| {
        if support::action(request) == "PutItem" && key_id(request) == "FIRST" {
            fs::write(&token, "SECOND").unwrap();
            return Some(refusal(400, "ExpiredTokenException", ""));
        }
        Some(forward(request))
    });
    assert_eq!(run_as_pod(&machine, &Relay::new(assume_role)), "locked");
    assert_eq!(machine.take_keys(), ["FIRST", "SECOND"]);
}

#[test]
fn a_login_is_denied_only_if_it_cannot_pass_and_never_quotes_the_service() {
    let machine = Machine::new();
    for (status, code, delay, starts) in [
        (503, "ServiceUnavailable", 0, "Unavailable"),
        (400, "Throttling", 0, "Unavailable"),
        (403, "SignatureDoesNotMatch", 0, "Denied"),
        (403, "AccessDenied", 1_200, "Denied"),
    ] {
        let error = format!("<Error><Code>{code}</Code><Message>token s3cret</Message></Error>");
        let sts = Relay::new(move |_| {
            std::thread::sleep(Duration::from_millis(delay));
            let body = format!("<ErrorResponse>{error}</ErrorResponse>");
            Some(Message::response(status, &body).with("retry-after", "20"))
        });
        // Passing trouble is reported only when there is no time for another login.
        let url = format!("dynamodb://{}?connect_timeout=15s", machine.table.name);
        let result = run_as_pod_at(&machine, &sts, &url);
        assert!(result.starts_with(starts) && result.contains(code), "{result}");
    }
}

#[test]
fn keys_survive_a_rejected_signature_while_their_source_is_down() {
    let machine = Machine::new();
    machine.table.answer("PutItem", 1, |_| Some(refusal(400, "InvalidSignatureException", "")));
    let has_answered = AtomicBool::new(false);
    let sts = Relay::new(move |request| match has_answered.swap(true, Ordering::Relaxed) {
        true => Some(Message::response(503, "")),
        false => assume_role(request),
    });
    assert_eq!(run_as_pod(&machine, &sts), "locked");
}

#[test]
fn a_failing_source_is_not_replaced_by_the_instance_role() {
    let machine = Machine::new();
    let sts = Relay::new(|_| Some(Message::response(403, "")));
    let role = "role_arn = arn:aws:iam::123456789012:role/worker";
    machine.write(".aws/config", &format!("[profile app]\n{role}\nsource_profile = gone\n"));
    for result in [
        machine.run("", &[("AWS_PROFILE", "app")]),
        machine.run("", &[("AWS_WEB_IDENTITY_TOKEN_FILE", "token")]),
        run_as_pod(&machine, &sts),
        machine.run("&profile=typo", &[]),
        machine.run("", &[("AWS_PROFILE", "typo")]),
    ] {
        assert!(result.starts_with("Denied: failed to get AWS credentials"), "{result}");
    }
    assert!(!sts.take_requests().is_empty());
    assert!(machine.metadata.take_requests().is_empty());

    // Without any other source, the instance role is the right one.
    assert!(machine.run("", &[]).starts_with("Denied: failed to get AWS credentials"));
    assert!(!machine.metadata.take_requests().is_empty());
}

#[test]
fn a_region_is_needed_unless_there_is_an_endpoint() {
    let machine = Machine::new();
    let no_region = [KEYS[0], KEYS[1], ("AWS_REGION", "")];
    assert_eq!(machine.run("", &no_region), "locked");

    // No request can leave, because the proxy is the mock of the metadata service.
    let proxy = machine.metadata.url();
    let no_endpoint = [("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true"), ("HTTPS_PROXY", &proxy)];
    let result = machine.run("", &[&no_region[..], &no_endpoint].concat());
    assert!(result.starts_with("Misconfigured: no AWS region"), "{result}");
}

#[test]
fn https_verifies_the_server_and_uses_the_proxy() {
    let machine = Machine::new();
    let server = Server::with_tls();
    let tunnel = Proxy::with_filter(Some(server.port), |_| {
        |direction, bytes: &[u8]| match direction == Direction::Request
            && bytes.starts_with(b"CONNECT ")
        {
            true => Action::Reply(b"HTTP/1.1 200 OK\r\n\r\n".to_vec()),
            false => Action::Forward,
        }
    });
    let proxy = format!("http://127.0.0.1:{}", tunnel.port);
    let ca = ca().display().to_string();
    let endpoint = format!("https://localhost:{}", server.port);
    let url = format!("dynamodb://{LOGIN}@locks?connect_timeout=60s&endpoint={endpoint}");
    let trusting = format!("{url}&ca={ca}");

    let result = machine.run_at(&url, &[]);
    assert!(result.starts_with("Misconfigured") && result.contains("`ca`"), "{result}");
    for (url, variables, tunnels) in [
        (&url, &[("AWS_CA_BUNDLE", &*ca)][..], 0),
        (&trusting, &[("HTTPS_PROXY", &proxy), ("NO_PROXY", "localhost")], 0),
        (&trusting, &[("HTTPS_PROXY", &proxy)], 1),
    ] {
        // This server has no table, which only a response can tell.
        let result = machine.run_at(url, variables);
        assert!(result.contains("does not exist"), "{result}");
        assert_eq!(tunnel.accepted(), tunnels);
    }
}
