//! The clouds' variables and files. Each client is a child process with an environment of its own,
//! in which every service is a mock on loopback.

#![allow(clippy::print_stdout, reason = "the child reports its result")]

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime};

use lock_core::LockClient;
use lock_harness::http::{Message, Relay};
use lock_harness::{azurite, directory, minio, run_isolated};
use serde_json::json;

use crate::paced::as_google;
use crate::support::{self, Place, Service, refusal};

/// Reports the result, and then the warnings.
#[tokio::test]
#[ignore = "not a test: the child process of the other tests in this file"]
async fn child() {
    let Ok(url) = std::env::var("CHILD_URL") else { return };
    let log = std::path::Path::new(&std::env::var_os("HOME").unwrap()).join("log");
    let file = std::fs::File::create(&log).unwrap();
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(file).init();
    let run = async {
        let locks = LockClient::new(support::connect(&url).await?);
        let ttl = std::env::var("CHILD_TTL").map_or(30, |seconds| seconds.parse().unwrap());
        locks.lock("k").ttl(Duration::from_secs(ttl)).run(async |_| ()).await
    };
    let result =
        run.await.map_or_else(|it| format!("{:?}: {it:#} {it:?}", it.kind()), |()| "locked".into());
    println!("result: {result}{}", std::fs::read_to_string(log).unwrap().replace('\n', " "));
}

fn run_with(metadata: &Relay, url: &str, variables: &[(&str, &str)]) -> String {
    let separator = if url.contains('?') { '&' } else { '?' };
    let url = format!("{}{separator}connect_timeout=60s", url.replace("&connect_timeout=60s", ""));
    let variables = [&[("CHILD_URL", &*url)], variables].concat();
    run_isolated("environment::child", directory().path(), metadata, &variables)
}

/// Runs a lock, and asserts that no metadata service was asked.
fn run(url: &str, variables: &[(&str, &str)]) -> String {
    let metadata = Relay::new(|_| Some(Message::response(403, "")));
    let result = run_with(&metadata, url, variables);
    assert!(metadata.take_requests().is_empty());
    result
}

#[test]
fn s3_uses_a_profile_and_probes_its_endpoint() {
    let place = Place::unprobed(Service::S3);
    let [id, secret] = minio::KEY;
    let files = directory();
    let config = files.path().join("config");
    let keys = format!("aws_access_key_id = {id}\naws_secret_access_key = {secret}");
    let endpoint = place.relay.url();
    std::fs::write(&config, format!("[profile ci]\n{keys}\nendpoint_url = {endpoint}\n")).unwrap();
    let variables = [
        ("AWS_CONFIG_FILE", config.to_str().unwrap()),
        ("AWS_PROFILE", "ci"),
        ("AWS_REGION", "us-east-1"),
    ];
    let url = format!("s3://{}", place.name);
    assert_eq!(run(&url, &variables), "locked");

    let broken = Relay::new(|request| {
        Some(Service::S3.forward(&minio::unsigned(request).without("if-match")))
    });
    let result = run(&url, &[&variables[..], &[("AWS_ENDPOINT_URL_S3", &broken.url())]].concat());
    assert!(result.contains("not safe for locks"), "{result}");
}

/// The proxy refuses each tunnel, so nothing leaves this machine.
#[test]
fn default_urls_lead_to_the_clouds() {
    let proxy = Relay::new(|_| Some(Message::response(403, "")));
    let variables = [
        ("HTTPS_PROXY", &*proxy.url()),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "s3cret"),
        ("AWS_REGION", "eu-west-1"),
        ("AZURE_STORAGE_KEY", azurite::KEY),
        ("GOOGLE_BEARER_TOKEN", "s3cret"),
    ];
    for (url, host) in [
        ("s3://bucket/locks", "bucket.s3.eu-west-1.amazonaws.com"),
        ("s3://bucket.example/locks", "s3.eu-west-1.amazonaws.com"),
        ("az://locks?account=acme", "acme.blob.core.windows.net"),
        ("gs://bucket", "storage.googleapis.com"),
    ] {
        let result = run(url, &variables);
        assert!(result.starts_with("Unavailable: failed to connect through the proxy"), "{result}");
        assert_eq!(proxy.take_requests()[0].target(), format!("{host}:443"));
    }
}

#[test]
fn azure_uses_a_key_a_connection_string_or_a_signature() {
    let place = Place::new(Service::Azure);
    let endpoint = format!("{}/{}", place.relay.url(), azurite::ACCOUNT);
    let [account, key, sas] = [azurite::ACCOUNT, azurite::KEY, azurite::SAS];
    let string = format!("AccountName={account};AccountKey={key};BlobEndpoint={endpoint}/;");
    let at = [("AZURE_STORAGE_ACCOUNT", account), ("AZURE_STORAGE_ENDPOINT", &endpoint)];
    let with_sas = [at[0], at[1], ("AZURE_STORAGE_SAS_TOKEN", sas)];
    let url = format!("az://{}", place.name);
    for variables in [
        &[("AZURE_STORAGE_CONNECTION_STRING", &*string)][..],
        &[at[0], at[1], ("AZURE_STORAGE_KEY", key)],
        &with_sas,
    ] {
        assert_eq!(run(&url, variables), "locked");
    }
    assert!(run(&url, &[]).starts_with("Misconfigured: no storage account"));

    // A server's message, or the library's, may quote the request.
    let signature = sas.rsplit_once("sig=").unwrap().1;
    for status in [None, Some(403), Some(500)] {
        place.relay.script(move |request| {
            let said = format!("<Message>no\n{}</Message></Error>", request.target());
            let body = format!("<Error><Code>AuthenticationFailed</Code>{said}");
            status.map(|status| refusal(status, "").with_body(&body))
        });
        let result = run(&url, &with_sas);
        assert!(result != "locked" && !result.contains(&signature[..12]), "{result}");
    }
}

/// Returns the response of Azure's metadata service, which suits Google's too.
fn token() -> Message {
    let expiry = (SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() + 3_600).to_string();
    let token = json!({ "access_token": "s3cret", "expires_in": 3_600, "expires_on": expiry });
    Message::response(200, &token.to_string())
}

/// Asserts that a login succeeds, by the token that reaches the store.
fn assert_logs_in(metadata: &Relay, url: &str, variables: &[(&str, &str)]) {
    let store = Relay::new(|_| Some(refusal(403, "AuthorizationPermissionMismatch")));
    let result = run_with(metadata, &format!("{url}endpoint={}", store.url()), variables);
    let requests = store.take_requests();
    let login = requests.first().and_then(|request| request.header("authorization"));
    assert_eq!(login, Some("Bearer s3cret"), "{url} {variables:?}: {result}");
}

#[test]
fn a_first_login_waits_for_googles_metadata_server_to_start() {
    let first = OnceLock::new();
    let metadata = Relay::new(move |_| {
        (first.get_or_init(Instant::now).elapsed() > Duration::from_secs(5)).then(token)
    });
    assert_logs_in(&metadata, "gs://locks?", &[]);
}

#[test]
fn a_first_login_survives_a_404_from_azures_metadata_service() {
    let first = OnceLock::new();
    let metadata = Relay::new(move |_| {
        Some(if first.set(()).is_ok() { Message::response(404, "") } else { token() })
    });
    assert_logs_in(&metadata, "az://locks?account=acme&", &[]);
    assert_eq!(metadata.take_requests().len(), 2);
}

#[test]
fn empty_credentials_count_as_unset() {
    let metadata = Relay::new(|_| Some(token()));
    let google = [
        "GOOGLE_APPLICATION_CREDENTIALS",
        "GOOGLE_BEARER_TOKEN",
        "GOOGLE_SERVICE_ACCOUNT",
        "GOOGLE_SERVICE_ACCOUNT_KEY",
    ];
    assert_logs_in(&metadata, "gs://locks?", &google.map(|name| (name, "")));

    // If a service principal were selected, its login would go to the mock too.
    let authority = metadata.url();
    let mut azure = vec![
        ("AZURE_AUTHORITY_HOST", &*authority),
        ("AZURE_STORAGE_CONNECTION_STRING", "AccountName=acme;AccountKey=;SharedAccessSignature="),
    ];
    let empty = [
        "AZURE_CLIENT_ID",
        "AZURE_CLIENT_SECRET",
        "AZURE_FEDERATED_TOKEN_FILE",
        "AZURE_STORAGE_ACCOUNT_KEY",
        "AZURE_STORAGE_SAS_TOKEN",
        "AZURE_STORAGE_TOKEN",
        "AZURE_TENANT_ID",
    ];
    azure.extend(empty.map(|name| (name, "")));
    assert_logs_in(&metadata, "az://locks?", &azure);
    assert!(
        metadata
            .take_requests()
            .iter()
            .all(|it| it.is("GET") && !it.target().contains("client_id"))
    );

    // An empty endpoint is still an error, rather than a way to the cloud's own servers.
    let proxy = ("HTTPS_PROXY", &*metadata.url());
    let result = run("az://locks?account=acme", &[proxy, ("AZURE_STORAGE_ENDPOINT", "")]);
    assert!(result.starts_with("Misconfigured: invalid `endpoint`"), "{result}");
}

#[test]
fn google_base_url_never_gets_a_request() {
    let metadata = Relay::new(|_| Some(token()));
    let gateway = Relay::new(|_| Some(refusal(403, "Gateway")));
    let store = Relay::new(|_| Some(refusal(403, "AccessDenied")));
    let variables = [("GOOGLE_BASE_URL", &*gateway.url()), ("HTTPS_PROXY", &*gateway.url())];

    let result = run_with(&metadata, "gs://locks?", &variables);
    assert!(result.starts_with("Misconfigured: `GOOGLE_BASE_URL` is set"), "{result}");
    let result = run_with(&metadata, &format!("gs://locks?endpoint={}", store.url()), &variables);
    assert!(result.contains("AccessDenied"), "{result}");
    assert!(gateway.take_requests().is_empty());
}

#[test]
fn managed_identities_are_passed_through() {
    let metadata = Relay::new(|_| Some(token()));
    let store = Relay::new(|_| Some(refusal(403, "AuthorizationPermissionMismatch")));
    for (url, needs) in
        [("az://locks?account=acme&", "Data Contributor"), ("gs://locks?", "objects.get")]
    {
        let result = run_with(&metadata, &format!("{url}endpoint={}", store.url()), &[]);
        assert!(result.starts_with("Denied") && result.contains(needs), "{result}");
        assert_eq!(store.take_requests()[0].header("authorization"), Some("Bearer s3cret"));
        assert_eq!(metadata.take_requests().len(), 1);

        // The library would keep a rejected token for an hour.
        let rejecting = Relay::new(|_| Some(refusal(401, "InvalidAuthenticationInfo")));
        run_with(&metadata, &format!("{url}endpoint={}", rejecting.url()), &[]);
        assert_eq!(metadata.take_requests().len(), 2);
    }
}

#[test]
fn missing_and_misplaced_credentials_are_explained() {
    let store = Relay::new(|request| Some(as_google(request)));
    let metadata = Relay::new(|_| Some(Message::response(404, "")));
    let misplaced = [("GOOGLE_SERVICE_ACCOUNT", r#"{"private_key":"s3cret"}"#)];
    for (url, variables, says) in [
        ("gs://locks?", &[][..], "Denied: failed to get Google credentials"),
        ("gs://locks?", &misplaced, "Misconfigured: unusable Google credentials"),
        ("az://locks?account=acme&", &[], "Denied: failed to get Azure credentials"),
        ("az://acme:s3cret!@locks?", &[], "Misconfigured: invalid Azure credentials"),
        ("s3://locks?", &[], "Denied: failed to get AWS credentials"),
    ] {
        let result = run_with(&metadata, &format!("{url}endpoint={}", store.url()), variables);
        assert!(result.starts_with(says), "{result}");
    }
    assert!(store.take_requests().is_empty());
}

#[test]
fn a_short_lifecycle_rule_and_versioning_are_each_logged_once() {
    let place = Place::new(Service::S3);
    let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_hours(1));
    place.relay.script(move |request| {
        let response = Service::S3.forward(request).with("x-amz-version-id", "7");
        Some(response.with("x-amz-expiration", &format!("expiry-date=\"{date}\", rule-id=\"a\"")))
    });
    let result = run(&place.url(), &[]);
    for warning in ["a lifecycle rule deletes", "keeps old versions"] {
        assert_eq!(result.matches(warning).count(), 1, "{result}");
    }
}

/// The proxy refuses each tunnel, so nothing leaves this machine.
#[test]
fn settings_that_would_lead_to_other_objects_are_rejected() {
    let proxy = Relay::new(|_| Some(Message::response(403, "")));
    let via = ("HTTPS_PROXY", &*proxy.url());
    let key = ("AZURE_STORAGE_KEY", azurite::KEY);
    let other = "https://other.blob.core.windows.net";
    let elsewhere = ("AZURE_STORAGE_ENDPOINT", other);
    let s3 = "s3://id:s3cret@locks?endpoint=";
    for (url, says) in [
        (format!("{s3}https://a.r2.cloudflarestorage.com/locks/"), "ends with the bucket's name"),
        (format!("{s3}https://locks.s3.example.com"), "starts with the bucket's name"),
        (format!("{s3}https://127.0.0.1&path_style=off"), "set `path_style=on`"),
        (format!("az://locks?endpoint={other}/locks"), "ends with the container's name"),
        ("az://locks?account=mine".to_owned(), "leads to `other`"),
    ] {
        let result = run(&url, &[via, key, elsewhere]);
        assert!(result.starts_with("Misconfigured") && result.contains(says), "{result}");
    }
    assert!(proxy.take_requests().is_empty());

    let string = format!("BlobEndpoint={other}/;SharedAccessSignature=sv=1&sig=s3cret");
    let token = ("AZURE_STORAGE_TOKEN", "s3cret");
    for (url, account) in [("az://locks", "other"), ("az://locks?account=mine", "mine")] {
        run(url, &[via, token, ("AZURE_STORAGE_CONNECTION_STRING", &string)]);
        assert!(proxy.take_requests()[0].target().starts_with(&format!("{account}.blob.")));
    }
}

#[test]
fn a_line_break_in_a_credential_is_reported() {
    let store = Relay::new(|_| None);
    let variables = [
        ("AWS_ACCESS_KEY_ID", "id\nx"),
        ("AWS_SECRET_ACCESS_KEY", "s3cret"),
        ("AZURE_STORAGE_TOKEN", "s3cret\n"),
        ("GOOGLE_BEARER_TOKEN", "s3cret\n"),
    ];
    for url in ["s3://locks?", "az://locks?account=acme&", "gs://locks?"] {
        let result = run(&format!("{url}endpoint={}", store.url()), &variables);
        assert!(result.starts_with("Denied") && result.contains("line break"), "{result}");
    }
}

/// The child has one thread, on which `connect_timeout` has to fire while `az` is running.
#[test]
fn a_slow_azure_command_line_does_not_block_the_runtime() {
    let programs = directory();
    let az = programs.path().join("az");
    // It runs until this test has ended, or for half a minute.
    let script = r#"#!/bin/sh
        for _ in $(seq 300); do test -e "$0" || exit; sleep 0.1; done
        touch "$0.finished""#;
    std::fs::write(&az, script).unwrap();
    std::fs::set_permissions(&az, Permissions::from_mode(0o755)).unwrap();
    let store = Relay::new(|_| None);
    let url = format!("az://locks?account=acme&connect_timeout=1s&endpoint={}", store.url());
    let path = format!("{}:/usr/bin:/bin", programs.path().display());
    let variables = [("CHILD_URL", &*url), ("PATH", &path), ("AZURE_USE_AZURE_CLI", "true")];
    let result = run_isolated("environment::child", programs.path(), &store, &variables);
    assert!(result.starts_with("Unavailable: timed out connecting"), "{result}");
    assert!(!az.with_extension("finished").exists(), "the timeout waited for the command");
}

/// The proxy refuses each tunnel, so nothing leaves this machine.
#[test]
fn azure_endpoint_is_not_sent_a_signature_unless_it_is_the_store() {
    let place = Place::new(Service::Azure);
    let proxy = Relay::new(|_| Some(Message::response(403, "")));
    let endpoint = format!("{}/{}", place.relay.url(), azurite::ACCOUNT);
    let login = format!("AccountName={};AccountKey={}", azurite::ACCOUNT, azurite::KEY);
    let with_endpoint = format!("{login};BlobEndpoint={endpoint}");
    let gateway = Relay::new(|_| Some(Message::response(403, "")));
    let with_sas = format!("AccountName={};SharedAccessSignature=sv=1&sig=x", azurite::ACCOUNT);
    for (string, ambiguous, starts) in [
        (&with_endpoint, "https://acme.openai.azure.com/", "locked"),
        (&with_endpoint, &gateway.url(), "Misconfigured: `AZURE_ENDPOINT` contra"),
        (&with_sas, &gateway.url(), "Misconfigured: `AZURE_ENDPOINT` is set"),
        (&with_endpoint, &endpoint, "locked"),
    ] {
        let variables = [
            ("HTTPS_PROXY", &*proxy.url()),
            ("AZURE_STORAGE_CONNECTION_STRING", string),
            ("AZURE_ENDPOINT", ambiguous),
        ];
        let result = run(&format!("az://{}", place.name), &variables);
        assert!(result.starts_with(starts), "{result}");
        assert_eq!(result.contains("AZURE_STORAGE_ENDPOINT"), starts != "locked", "{result}");
    }
    assert!(proxy.take_requests().is_empty() && gateway.take_requests().is_empty());
}

#[test]
fn google_ignores_an_account_name_and_warns_of_an_emulator_and_a_short_ttl() {
    let place = Place::new(Service::S3);
    place.relay.script(|request| Some(as_google(request)));
    let url = format!("gs://{}?endpoint={}", place.name, place.relay.url());
    let token = ("GOOGLE_BEARER_TOKEN", "s3cret");
    assert_eq!(run(&url, &[token, ("SERVICE_ACCOUNT", "deployer")]), "locked");

    let result = run(&url, &[token, ("STORAGE_EMULATOR_HOST", "emulator"), ("CHILD_TTL", "2")]);
    for warning in ["`STORAGE_EMULATOR_HOST` is ignored", "too short to renew"] {
        assert!(result.contains(warning), "{result}");
    }
}

#[test]
fn s3_sends_the_encryption_headers_with_each_write() {
    const HEADER: &str = "x-amz-server-side-encryption";
    let place = Place::new(Service::S3);
    let key_header = format!("{HEADER}-aws-kms-key-id");
    place.relay.script(move |request| {
        let headers = [HEADER, &key_header].map(|name| request.header(name));
        let expected = if request.is("PUT") { [Some("aws:kms"), Some("key")] } else { [None; 2] };
        let plain = minio::unsigned(request).without(HEADER).without(&key_header);
        let is_allowed = headers == expected;
        Some(if is_allowed { Service::S3.forward(&plain) } else { refusal(403, "AccessDenied") })
    });
    assert!(run(&place.url(), &[]).contains("set `AWS_SERVER_SIDE_ENCRYPTION`"));
    let variables = [("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms"), ("AWS_SSE_KMS_KEY_ID", "key")];
    assert_eq!(run(&place.url(), &variables), "locked");
}

#[test]
fn a_failing_metadata_service_is_an_outage_and_is_not_quoted() {
    let store = Relay::new(|_| None);
    // The pause outlasts the timeout, so the login is not repeated.
    let metadata = Relay::new(|_| Some(Message::response(503, "s3cret").with("retry-after", "20")));
    for url in ["gs://locks?", "s3://locks?"] {
        let url = format!("{url}connect_timeout=20s&endpoint={}", store.url());
        let variables = [("CHILD_URL", &*url)];
        let result = run_isolated("environment::child", directory().path(), &metadata, &variables);
        assert!(result.starts_with("Unavailable") && result.contains("503"), "{result}");
    }
}
