//! Failed logins are reported as such, and never as an outage or a panic.

use lock_core::ErrorKind;
use lock_harness::Proxy;
use lock_harness::mysql::Server;
use lock_harness::proxy::{Action, Direction};
use lock_mysql::MysqlConfig;
use lock_mysql::mysql_async::OptsBuilder;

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
