//! TLS: protocol versions, `prefer`, custom configurations and replaced certificates.
//!
//! Run this as `cargo test -p lock-postgres --features tls --test tls`. In a workspace build, other
//! crates enable `rustls` features that a user of this crate would not get.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_core::LockClient;
use lock_core::backend::ProviderUrl;
use lock_core::registry::ProviderRegistry;
use lock_harness::postgres::{Pooler, Server};
use lock_harness::proxy::Action;
use lock_harness::{Proxy, Tls, ca, certificate, untidy_certificate, wait_until};
use lock_postgres::rustls::SupportedProtocolVersion;
use lock_postgres::rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use lock_postgres::rustls::sign::{CertifiedKey, SingleCertAndKey};
use lock_postgres::{PostgresConfig, PostgresProvider, rustls};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn client(url: &str) -> LockClient {
    let registry = ProviderRegistry::new().register(lock_postgres::factory()).unwrap();
    let provider = registry.provider(url).await.unwrap();
    LockClient::builder(provider).request_timeout(TIMEOUT).build().unwrap()
}

async fn lock_changes_hands(tls: Tls) {
    let server = Server::tls(tls, &[]);
    server.add_rule("hostnossl all all all reject");
    let port = server.port;
    let url = format!("postgres://postgres@localhost:{port}/postgres?migrate=on&sslmode=require&");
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
    lock_changes_hands(Tls::V1_2).await;
}

#[tokio::test]
async fn locks_on_a_server_with_only_tls_1_3() {
    lock_changes_hands(Tls::V1_3).await;
}

fn url(server: &Server, options: &str) -> String {
    let port = server.port;
    format!("postgres://postgres@localhost:{port}/postgres?migrate=on&connect_timeout=60{options}")
}

fn config(server: &Server, options: &str) -> PostgresConfig {
    PostgresConfig::from_url(&ProviderUrl::parse(&url(server, options)).unwrap()).unwrap()
}

async fn connect(url: &str) -> lock_core::Result<LockClient> {
    ProviderRegistry::new().register(lock_postgres::factory()).unwrap().connect(url).await
}

/// Connects, and returns whether the findings report encryption.
async fn reports_encryption(url: &str) -> (bool, LockClient) {
    let locks = client(url).await;
    let findings = locks.examine().await.unwrap();
    let finding = findings.iter().find(|finding| finding.what.ends_with("encrypted")).unwrap();
    (finding.what == "the connection is encrypted", locks)
}

/// Returns whether a URL's connections are encrypted, on which the server and the findings agree.
async fn is_encrypted(server: &Server, options: &str) -> bool {
    let name = fastrand::u64(..);
    let url = url(server, &format!("{options}&application_name={name}"));
    let (is_reported, _locks) = reports_encryption(&url).await;
    let seen = server.psql(&format!(
        "SELECT DISTINCT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
         WHERE application_name = '{name}'"
    ));
    assert_eq!(seen.trim(), if is_reported { "t" } else { "f" });
    is_reported
}

#[tokio::test]
async fn tls_is_used_by_default_wherever_it_works() {
    for (name, expected) in [("self", true), ("old", true), ("p521", false)] {
        let server = Server::tls(Tls::ANY.presenting(name), &[]);
        assert_eq!(is_encrypted(&server, "").await, expected, "{name}");
        assert_eq!(is_encrypted(&server, "&sslmode=prefer").await, expected, "{name}");
        assert!(!is_encrypted(&server, "&sslmode=disable").await);

        server.add_rule("hostssl all all all reject");
        assert!(!is_encrypted(&server, "").await);
    }
    assert!(!is_encrypted(&Server::start(), "").await);
}

#[tokio::test]
async fn encryption_is_that_of_the_link_to_a_pooler() {
    let server = Server::start();
    let settings = format!(
        "client_tls_sslmode = prefer\nclient_tls_cert_file = {}\nclient_tls_key_file = {}",
        certificate("self.crt").display(),
        certificate("self.key").display(),
    );
    for (settings, expected) in [("", false), (&*settings, true)] {
        let pooler = Pooler::with(&server, settings);
        let url = url(&server, "").replace(&server.port.to_string(), &pooler.port.to_string());
        assert_eq!(reports_encryption(&url).await.0, expected);
    }
}

#[tokio::test]
async fn rejected_password_is_not_repeated_in_plain_text() {
    let server = Server::tls(Tls::ANY, &["log_connections=on"]);
    server.psql("CREATE ROLE locks LOGIN SUPERUSER PASSWORD 'right'");
    server.add_rule("host all locks all password");
    let error = connect(&url(&server, "").replace("postgres@", "locks:wrong@")).await.unwrap_err();
    assert!(error.is_denied(), "{error}");
    assert_eq!(server.log().matches("password authentication failed").count(), 1);
}

#[tokio::test]
async fn url_that_names_a_ca_never_connects_in_plain_text() {
    let option = format!("&sslrootcert={}", ca().display());
    let plain = Server::start();
    let rejecting = Server::tls(Tls::ANY, &[]);
    rejecting.add_rule("hostssl all all all reject");
    let impostor = Server::tls(Tls::ANY.presenting("self"), &[]);

    for server in [&plain, &rejecting, &impostor] {
        for mode in ["", "&sslmode=prefer", "&sslmode=allow"] {
            let error = connect(&url(server, &format!("{option}{mode}"))).await.unwrap_err();
            assert!(error.is_misconfigured() || error.is_denied(), "{mode}: {error}");
        }
        assert!(!is_encrypted(server, &format!("{option}&sslmode=disable")).await);
    }

    // As in libpq, it takes a mode to check the name.
    let nameless = Server::tls(Tls::ANY.presenting("nameless"), &[]);
    assert!(is_encrypted(&nameless, &option).await);
    let error = connect(&url(&nameless, &format!("{option}&sslmode=require"))).await.unwrap_err();
    assert!(error.to_string().contains("name"), "{error}");
}

#[allow(deprecated, reason = "rustls prefers aws-lc, but our `tls` feature uses ring")]
fn ring() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Starts a mock that shows the certificate `server.crt`, but signs with `key`. It reports whether
/// a client has completed the handshake and begun to log in.
fn mock_signing_with(
    key: &str,
    version: &'static SupportedProtocolVersion,
) -> (Proxy, Arc<AtomicBool>) {
    let provider = Arc::new(ring());
    let chain = vec![CertificateDer::from_pem_file(certificate("server.crt")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(certificate(key)).unwrap();
    let key = CertifiedKey::new(chain, provider.key_provider.load_private_key(key).unwrap());
    let config = rustls::ServerConfig::builder_with_provider(provider);
    let config = config.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
    let config = Arc::new(config.with_cert_resolver(Arc::new(SingleCertAndKey::from(key))));

    let has_login = Arc::<AtomicBool>::default();
    let shared = Arc::clone(&has_login);
    let mock = Proxy::with_filter(None, move |_| {
        let mut tls = rustls::ServerConnection::new(Arc::clone(&config)).unwrap();
        let has_login = Arc::clone(&shared);
        move |_, mut bytes: &[u8]| {
            // The request for TLS has eight bytes.
            if bytes.starts_with(&8_u32.to_be_bytes()) {
                return Action::Reply(b"S".to_vec());
            }
            tls.read_tls(&mut bytes).unwrap();
            let Ok(state) = tls.process_new_packets() else { return Action::Truncate(0) };
            if state.plaintext_bytes_to_read() > 0 {
                has_login.store(true, Ordering::SeqCst);
                return Action::Truncate(0);
            }

            let mut reply = Vec::new();
            tls.write_tls(&mut reply).unwrap();
            Action::Reply(reply)
        }
    });
    (mock, has_login)
}

#[tokio::test]
async fn required_channel_binding_verifies_that_the_server_has_its_key() {
    for version in rustls::ALL_VERSIONS {
        for mode in ["", "&sslmode=prefer"] {
            for (key, is_own) in [("server.key", true), ("self.key", false)] {
                let (mock, has_login) = mock_signing_with(key, version);
                let port = mock.port;
                let options = format!("channel_binding=require&connect_timeout=60{mode}");
                let url = format!("postgres://locks:s3cret@127.0.0.1:{port}/postgres?{options}");
                let error = connect(&url).await.unwrap_err();
                assert_eq!(has_login.load(Ordering::SeqCst), is_own, "{version:?} {mode}: {error}");
                assert!(is_own || error.to_string().contains("certificate"), "{error}");
                assert_eq!(mock.accepted(), 1);
            }
        }
    }
}

#[tokio::test]
async fn required_channel_binding_needs_a_certificate_whose_key_can_be_read() {
    for name in ["self", "old"] {
        let server = Server::tls(Tls::ANY.presenting(name), &[]);
        server.psql("CREATE ROLE locks LOGIN SUPERUSER PASSWORD 's3cret'");
        let url = url(&server, "&channel_binding=require").replace("postgres@", "locks:s3cret@");
        if name == "self" {
            assert!(reports_encryption(&url).await.0);
        } else {
            let error = connect(&url).await.unwrap_err();
            assert!(error.is_misconfigured() && error.to_string().contains("version 1"), "{error}");
        }
    }
}

#[test]
fn closed_connections_leave_no_complaint_in_the_log() {
    let server = Server::tls(Tls::ANY, &[]);
    for options in [String::new(), format!("&sslmode=require&ca={}", ca().display())] {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let locks = client(&url(&server, &options)).await;
            let guard = locks.lock("k").ttl(TIMEOUT).acquire().await.unwrap();
            // A waiter opens the listening connection.
            let waiter = client(&url(&server, &options)).await;
            waiter.lock("k").wait_at_most(Duration::from_millis(100)).acquire().await.unwrap_err();
            guard.release().await.unwrap();
        });
    }

    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'lock-postgres'";
    wait_until(|| server.psql(sessions) == "0");
    assert!(!server.log().contains("could not receive data"), "{}", server.log());
}

#[tokio::test]
async fn untidy_files_are_read() {
    let server = Server::tls(Tls::ANY, &[&format!("ssl_ca_file={}", ca().display())]);
    server.add_rule("hostssl all all all trust clientcert=verify-ca");
    let [ca, cert, key] = ["ca.crt", "server.crt", "server.key"].map(untidy_certificate);
    let [ca, cert, key] = [ca.display(), cert.display(), key.display()];
    assert!(
        is_encrypted(&server, &format!("&sslmode=require&ca={ca}&cert={cert}&key={key}")).await
    );
}

#[tokio::test]
async fn verify_full_checks_the_name_of_a_pinned_certificate() {
    let server = Server::tls(Tls::ANY.presenting("self"), &[]);
    let registry = ProviderRegistry::new().register(lock_postgres::factory()).unwrap();
    let connect = async |host: &str, mode: &str| {
        let options = format!("&sslmode={mode}&ca={}", certificate("self.crt").display());
        registry.provider(&url(&server, &options).replace("localhost", host)).await
    };
    connect("localhost", "verify-full").await.unwrap();
    connect("127.0.0.1", "verify-ca").await.unwrap();
    connect("127.0.0.1", "require").await.unwrap();
    let error = connect("127.0.0.1", "verify-full").await.unwrap_err();
    assert!(error.is_misconfigured() && error.to_string().contains("name"), "{error:#}");
}

#[tokio::test]
async fn client_config_turns_tls_on() {
    let server = Server::tls(Tls::ANY, &[]);
    server.add_rule("hostnossl all all all reject");
    let trusting = |file| {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(file).unwrap()).unwrap();
        let tls = rustls::ClientConfig::builder_with_provider(Arc::new(ring()));
        let tls = tls.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        PostgresProvider::connect(config(&server, "").tls_config(tls.with_no_client_auth()))
    };
    trusting(ca()).await.unwrap();
    let error = trusting(certificate("self.crt")).await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
}

#[tokio::test]
async fn replaced_client_certificate_is_read_after_a_rejection() {
    let files = [(); 3].map(|()| tempfile::NamedTempFile::new().unwrap());
    let [trusted, cert, key] = files.each_ref().map(|file| file.path().display());
    let install = |issuer, name: &str| {
        let sources =
            [issuer, certificate(&format!("{name}.crt")), certificate(&format!("{name}.key"))];
        for (source, file) in sources.iter().zip(&files) {
            std::fs::copy(source, file).unwrap();
        }
    };
    install(certificate("self.crt"), "self");
    let server = Server::tls(Tls::ANY, &[&format!("ssl_ca_file={trusted}")]);
    let rule = "hostssl all all all trust clientcert=verify-ca";
    server.add_rule(rule);
    let options = format!("&sslmode=require&ca={}&cert={cert}&key={key}", ca().display());
    let locks = client(&url(&server, &options)).await;
    let guard = locks.lock("k").ttl(TIMEOUT).acquire().await.unwrap();

    install(ca(), "server");
    server.add_rule(rule); // reloads `ssl_ca_file`
    server.psql(
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity \
         WHERE application_name = 'lock-postgres'",
    );
    guard.release().await.unwrap();
}

/// Reruns itself in child processes, since the environment and the crypto provider are global.
#[tokio::test]
async fn process_environment_and_crypto_provider_are_used() {
    if let Ok(url) = std::env::var("CHILD_URL") {
        if std::env::var_os("CHILD_TLS_1_3").is_some() {
            let mut provider = ring();
            provider.cipher_suites.retain(|suite| suite.tls13().is_some());
            provider.install_default().unwrap();
        }
        client(&url).await;
        return;
    }
    let server = Server::tls(Tls::V1_2, &[&format!("ssl_ca_file={}", ca().display())]);
    server.psql("CREATE ROLE locks LOGIN SUPERUSER PASSWORD 'se:cret'");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, r"localhost:*:postgres:locks:se\:cret").unwrap();
    let ca = ca();
    let password = ("PGPASSWORD", "se:cret");
    let verify = ("PGSSLMODE", "verify-full");
    let root = ("PGSSLROOTCERT", ca.to_str().unwrap());
    let garbage = file.path().to_str().unwrap();
    let [cert, key] = ["self.crt", "self.key"].map(certificate);
    let untrusted = [("PGSSLCERT", cert.to_str().unwrap()), ("PGSSLKEY", key.to_str().unwrap())];
    for (vars, expected) in [
        (&[password, ("PGSSLROOTCERT", garbage)][..], "1 passed"),
        (&[password, ("PGSSLCERT", garbage), ("PGSSLKEY", garbage)], "1 passed"),
        (&[password, ("PGSSLCERT", "/"), ("PGSSLKEY", "/dev/zero")], "1 passed"),
        (&[password, untrusted[0], untrusted[1]], "1 passed"),
        (&[password, verify], "unknown authority"),
        (&[password, verify, root], "1 passed"),
        (&[password, verify, root, ("CHILD_TLS_1_3", "on")], "Misconfigured"),
        (&[("PGPASSFILE", file.path().to_str().unwrap())], "1 passed"),
    ] {
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "process_environment_and_crypto_provider_are_used"])
            .env("CHILD_URL", url(&server, "").replace("postgres@", "locks@"))
            .envs(vars.iter().copied())
            .output()
            .unwrap();
        let output = String::from_utf8_lossy(&output.stdout);
        assert!(output.contains(expected), "{vars:?}: {output}");
    }
}
