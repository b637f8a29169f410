//! Failed logins are reported as such, and never as an outage or a panic.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use lock_core::ErrorKind;
use lock_core::backend::ProviderUrl;
use lock_core::connection::{CredentialSource, Credentials};
use lock_harness::mysql::Server;
use lock_harness::proxy::{Action, Direction};
use lock_harness::{Proxy, ca, certificate};
use lock_mysql::MysqlConfig;
use lock_mysql::mysql_async::{OptsBuilder, SslOpts};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::support::{Connect as _, connect_error};

async fn login_error(server: &Server, user: &str, password: &str) -> (ErrorKind, String) {
    let options = OptsBuilder::from_opts(server.opts()).user(Some(user)).pass(Some(password));
    connect_error(MysqlConfig::new(options)).await
}

/// Covers W3, R-30.
#[tokio::test]
async fn unusable_accounts_are_denied() {
    let server = Server::common();
    for (user, state, expected) in
        [("locked", "ACCOUNT LOCK", "is locked"), ("expired", "PASSWORD EXPIRE", "has expired")]
    {
        server.run(&format!(
            "CREATE USER {user} IDENTIFIED BY 'pw' {state}; GRANT ALL ON app.* TO {user}"
        ));
        let (kind, message) = login_error(&server, user, "pw").await;
        assert!(kind == ErrorKind::Denied && message.contains(expected), "{user}: {message}");
    }
}

/// The server picks an authentication plugin for an unknown user by hashing the name.
///
/// Covers W3.
#[tokio::test]
async fn mistyped_user_names_are_denied() {
    let server = Server::common();
    for user in ["ap", "apq", "App", "appp", "aap", "pap", "app1", "app_", "apps", "spp"] {
        let (kind, message) = login_error(&server, user, "s3cret").await;
        assert!(kind == ErrorKind::Denied && message.contains("user name"), "{user}: {message}");
    }
}

/// MySQL encrypts the password with an RSA key that is too short for it. MariaDB just rejects it.
///
/// Covers W3.
#[tokio::test]
async fn very_long_password_is_an_error() {
    let server = Server::common();
    let (kind, message) = login_error(&server, "app", &"x".repeat(250)).await;
    let expected = if server.is_mariadb() { ErrorKind::Denied } else { ErrorKind::Misconfigured };
    assert!(kind == expected && message.contains("password"), "{message}");
}

fn packet(sequence: u8, parts: &[&[u8]]) -> Vec<u8> {
    let payload = parts.concat();
    [&[u8::try_from(payload.len()).unwrap(), 0, 0, sequence], &payload[..]].concat()
}

/// The test servers lack most plugins, so a proxy asks for them and then rejects the password.
///
/// Covers W3.
#[tokio::test]
async fn every_authentication_plugin_ends_in_a_denial() {
    let server = Server::common();
    for (plugin, expected) in [
        ("client_ed25519", "rejected the login"),
        ("parsec", "rejected the login"),
        ("sha256_password", "`sha256_password`"),
        ("dialog", "`dialog`"),
        ("mysql_clear_password", "clear text"),
    ] {
        let proxy = Proxy::with_filter(Some(server.port), move |_| {
            move |direction, bytes: &[u8]| match (direction, bytes.get(3)) {
                (Direction::Request, Some(1)) => {
                    Action::Reply(packet(2, &[b"\xfe", plugin.as_bytes(), b"\0", &[7; 32]]))
                }
                // The key derivation parameters and the salt.
                (Direction::Request, Some(3)) if plugin == "parsec" => {
                    Action::Reply(packet(4, &[b"\x01P\0", &[7; 18]]))
                }
                (Direction::Request, Some(sequence)) => {
                    let denied = [b"\xff", &1045_u16.to_le_bytes()[..], b"#28000Access denied"];
                    Action::Reply(packet(sequence + 1, &denied))
                }
                _ => Action::Forward,
            }
        });
        let (kind, message) = connect_error(MysqlConfig::new(server.opts_via(&proxy))).await;
        assert!(kind == ErrorKind::Denied && message.contains(expected), "{plugin}: {message}");
    }
}

fn read_packet(stream: &mut impl Read) -> Vec<u8> {
    let mut header = [0; 4];
    stream.read_exact(&mut header).unwrap();
    let mut payload = vec![0; usize::from(u16::from_le_bytes([header[0], header[1]]))];
    stream.read_exact(&mut payload).unwrap();
    payload
}

/// Acts as a server that asks for a clear-text password over TLS, and returns what it receives.
fn receive_cleartext_password(listener: &TcpListener, mut greeting: Vec<u8>) -> Vec<u8> {
    // Sets `CLIENT_SSL`, which follows the version, the connection id and part of the nonce.
    let version_end = greeting.iter().position(|&byte| byte == 0).unwrap();
    greeting[version_end + 15] |= 0x08;
    let (mut tcp, _) = listener.accept().unwrap();
    tcp.write_all(&packet(0, &[&greeting])).unwrap();
    read_packet(&mut tcp);

    let chain = vec![CertificateDer::from_pem_file(certificate("server.crt")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(certificate("server.key")).unwrap();
    #[allow(deprecated, reason = "rustls prefers aws-lc, but our `tls` feature uses ring")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_no_client_auth().with_single_cert(chain, key);
    let mut tls = StreamOwned::new(ServerConnection::new(Arc::new(config.unwrap())).unwrap(), tcp);
    read_packet(&mut tls);
    tls.write_all(&packet(3, &[b"\xfemysql_clear_password\0"])).unwrap();
    read_packet(&mut tls)
}

/// The test servers have no plugin that accepts tokens, so a mock asks for one.
#[tokio::test]
async fn token_is_sent_in_clear_text_over_tls() {
    let server = Server::common();
    let greeting = read_packet(&mut TcpStream::connect(("127.0.0.1", server.port)).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let ca = ca();
    let mock = std::thread::spawn(move || receive_cleartext_password(&listener, greeting));

    let options = format!("sslmode=require&ca={}&cleartext_password=on", ca.display());
    let url = format!("mysql://app@localhost:{port}/app?{options}&connect_timeout=60");
    // As long as an IAM token.
    let token = "t".repeat(1200);
    let credentials = Credentials::from_password(&token);
    let source =
        CredentialSource::from_fn(move |_| std::future::ready(Ok::<_, ()>(credentials.clone())));
    let config = MysqlConfig::from_url(&ProviderUrl::parse(&url).unwrap()).unwrap();
    // The mock hangs up once it has the token.
    let (kind, message) = connect_error(config.credentials(source)).await;
    assert_eq!(kind, ErrorKind::Unavailable, "{message}");
    assert_eq!(mock.join().unwrap(), format!("{token}\0").as_bytes());
}

#[tokio::test]
async fn cleartext_password_requires_tls() {
    let server = Server::common();
    let on_socket = OptsBuilder::from_opts(server.opts())
        .socket(server.socket().to_str())
        .ssl_opts(SslOpts::default());
    for config in server.configs().into_iter().chain([MysqlConfig::new(on_socket)]) {
        let (kind, message) = connect_error(config.cleartext_password(true)).await;
        assert!(kind == ErrorKind::Misconfigured && message.contains("over TLS"), "{message}");
    }
}
