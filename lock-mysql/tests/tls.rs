//! Locks over TLS 1.2 and 1.3.
//!
//! Run this as `cargo test -p lock-mysql --features tls --test tls`. In a workspace build, other
//! crates enable `rustls` features that a user of this crate would not get.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::process::Command;
use std::time::Duration;

use lock_core::LockClient;
use lock_core::registry::ProviderRegistry;
use lock_harness::mysql::Server;
use lock_harness::{Tls, ca, certificate, directory, untidy_certificate};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn client(url: &str) -> LockClient {
    let registry = ProviderRegistry::new().register(lock_mysql::factory()).unwrap();
    let provider = registry.provider(url).await.unwrap();
    LockClient::builder(provider).request_timeout(TIMEOUT).build().unwrap()
}

async fn hand_over_a_lock(tls: Tls) {
    let server = Server::tls(tls);
    let port = server.port;
    let url = format!("mysql://app:s3cret@localhost:{port}/app?migrate=on&sslmode=require&");
    let url = format!("{url}ca={}&connect_timeout=60s", ca().display());
    let one = client(&url).await;
    let other = client(&url).await;
    let first = one.lock("k").ttl(TIMEOUT).acquire().await.unwrap();
    let error = other.lock("k").try_acquire().await.unwrap_err();
    assert!(error.is_held_by_another(), "{error}");
    let token = first.fencing_token();
    first.release().await.unwrap();
    let second = other.lock("k").ttl(TIMEOUT).try_acquire().await.unwrap();
    assert!(second.fencing_token() > token);
    second.release().await.unwrap();
}

#[tokio::test]
async fn locks_on_a_server_with_only_tls_1_2() {
    hand_over_a_lock(Tls::V1_2).await;
}

#[tokio::test]
async fn locks_on_a_server_with_only_tls_1_3() {
    hand_over_a_lock(Tls::V1_3).await;
}

#[tokio::test]
async fn error_names_a_ca_file_without_certificates() {
    let server = Server::tls(Tls::ANY);
    let key = certificate("ca.key");
    let url = format!("{}?sslmode=require&ca={}", server.url(), key.display());
    let registry = ProviderRegistry::new().register(lock_mysql::factory()).unwrap();
    let error = registry.connect(&url).await.unwrap_err();
    assert!(error.to_string().contains("ca.key` has no `CERTIFICATE` section"), "{error}");
}

fn url(server: &Server, options: &str) -> String {
    format!("{}?migrate=on&connect_timeout=60{options}", server.url())
}

/// Connects, and returns whether the findings report encryption.
async fn reports_encryption(url: &str) -> bool {
    let findings = client(url).await.examine().await.unwrap();
    let finding = findings.iter().find(|finding| finding.what.ends_with("encrypted")).unwrap();
    finding.what == "the connection is encrypted"
}

async fn suggests_disabling_tls(url: &str) -> bool {
    let findings = client(url).await.examine().await.unwrap();
    findings.iter().any(|finding| finding.what.contains("add `sslmode=disable`"))
}

#[tokio::test]
async fn tls_is_used_by_default() {
    // This server accepts nothing else.
    let server = Server::tls(Tls::ANY.presenting("nameless"));
    assert!(reports_encryption(&url(&server, "")).await);
    assert!(!suggests_disabling_tls(&url(&server, "")).await);
}

#[tokio::test]
async fn server_without_usable_tls_gets_one_aborted_connection() {
    let [cert, key] = ["old.crt", "old.key"].map(certificate);
    let version_1 =
        [format!("--ssl-cert={}", cert.display()), format!("--ssl-key={}", key.display())];
    let mut server = Server::start();
    let without_tls = if server.is_mariadb() { "--skip-ssl" } else { "--tls-version=" };
    for arguments in [&[without_tls][..], &[&*version_1[0], &version_1[1]]] {
        server = server.restart_with(arguments);
        let aborted = || {
            let row = server.run("SHOW GLOBAL STATUS LIKE 'Aborted_connects'");
            row.split_whitespace().last().unwrap().parse::<u32>().unwrap()
        };
        let before = aborted();

        let locks = client(&url(&server, "")).await;
        for _ in 0..3 {
            let sessions =
                server.run("SELECT id FROM information_schema.processlist WHERE user = 'app'");
            for id in sessions.split_whitespace() {
                server.run(&format!("KILL {id}"));
            }
            locks.lock("k").acquire().await.unwrap().release().await.unwrap();
        }
        assert_eq!(aborted() - before, 1, "{arguments:?}");
        assert!(!reports_encryption(&url(&server, "")).await);
        assert!(suggests_disabling_tls(&url(&server, "")).await);
        assert!(!suggests_disabling_tls(&url(&server, "&sslmode=disable")).await);

        let registry = ProviderRegistry::new().register(lock_mysql::factory()).unwrap();
        let named = url(&server, &format!("&sslmode=prefer&ca={}", ca().display()));
        assert!(registry.connect(&named).await.unwrap_err().is_misconfigured());
    }
}

#[tokio::test]
async fn untidy_files_are_read() {
    let server = Server::tls(Tls::ANY);
    server.run("ALTER USER app REQUIRE X509");
    let [ca, cert, key] = ["ca.crt", "server.crt", "server.key"].map(untidy_certificate);
    let [ca, cert, key] = [ca.display(), cert.display(), key.display()];
    let url = url(&server, &format!("&sslmode=require&ca={ca}&cert={cert}&key={key}"));
    assert!(reports_encryption(&url.replace("127.0.0.1", "localhost")).await);
}

/// Runs again in a child process, whose system roots are the test CA and an invalid certificate.
#[tokio::test]
async fn system_roots_are_trusted_unless_ca_is_set() {
    if let Ok(url) = std::env::var("SYSTEM_ROOTS_URL") {
        let registry = ProviderRegistry::new().register(lock_mysql::factory()).unwrap();
        registry.connect(&url).await.unwrap();
        let other_ca = format!("{url}&ca={}", certificate("self.crt").display());
        let error = registry.connect(&other_ca).await.unwrap_err();
        assert!(error.is_misconfigured() && error.to_string().contains("certificate"), "{error}");
        return;
    }
    let server = Server::tls(Tls::ANY);
    let files = directory();
    let roots = files.path().join("roots.pem");
    let invalid = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    std::fs::write(&roots, std::fs::read_to_string(ca()).unwrap() + invalid).unwrap();
    let url = server.url().replace("127.0.0.1", "localhost");
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "system_roots_are_trusted_unless_ca_is_set"])
        .env("SYSTEM_ROOTS_URL", format!("{url}?migrate=on&sslmode=require&connect_timeout=60"))
        .env("SSL_CERT_FILE", roots)
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
}
