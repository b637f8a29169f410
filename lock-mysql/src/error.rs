//! Translates server and driver errors into lock errors.

use std::any::Any;
use std::io;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, InvalidData, UnexpectedEof};

use lock_core::__private::Topic;
use lock_core::backend::{Effect, explain_tls};
use lock_core::connection::{explain, no_crypto_provider, wrong_protocol};
use lock_core::{Error, ErrorKind};
use mysql_async::{DriverError, ServerError};

pub(crate) const UNEXPECTED_COLUMNS: &str =
    "a lock table has unexpected columns; compare it with `lock_mysql::SCHEMA`";

const HUNG_UP: &str = "the connection was closed during the handshake; check that the port is \
    MySQL's, that any proxy in between can reach the server, and whether TLS is required \
    (`sslmode=require`)";

pub(crate) const DISABLE_TLS: &str = "add `sslmode=disable`, or each new client aborts a \
    handshake, and `max_connect_errors` of those in a row block this host";

const NO_SUCH_TABLE: u16 = 1146;
const READ_ONLY: u16 = 1290;

fn code(error: &mysql_async::Error) -> Option<u16> {
    match error {
        mysql_async::Error::Server(server) => Some(server.code),
        _ => None,
    }
}

/// Returns `true` if the server rolled the transaction back because it conflicted with another.
pub(crate) fn is_conflict(error: &mysql_async::Error) -> bool {
    // A row changed since the snapshot, a deadlock, or a failed Group Replication certification.
    matches!(code(error), Some(1020 | 1213 | 3101))
}

pub(crate) fn is_duplicate(error: &mysql_async::Error) -> bool {
    code(error) == Some(1062)
}

/// Returns `true` if a lock was not granted in time, which for `NOWAIT` means at once.
pub(crate) fn is_lock_timeout(error: &mysql_async::Error) -> bool {
    matches!(code(error), Some(1205 | 3572))
}

/// Returns `true` if the server cannot parse a statement, or does not support a part of it.
pub(crate) fn is_unknown_syntax(error: &mysql_async::Error) -> bool {
    matches!(code(error), Some(1064 | 1235))
}

/// Returns `true` if the server has reached `max_prepared_stmt_count`, which all its clients share.
pub(crate) fn is_out_of_statements(error: &mysql_async::Error) -> bool {
    code(error) == Some(1461)
}

/// Returns `true` if a connection was rejected because the server or the user has too many.
pub(crate) fn is_full(error: &Error) -> bool {
    matches!(cause(error).and_then(code), Some(1040 | 1203 | 1226))
}

fn cause(error: &Error) -> Option<&mysql_async::Error> {
    std::error::Error::source(error)?.downcast_ref()
}

/// Returns `true` if the server's greeting offers no TLS.
pub(crate) fn lacks_tls(error: &Error) -> bool {
    matches!(cause(error), Some(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer)))
}

/// Returns `true` if the server offers no TLS, or one side has rejected the handshake. No password
/// has been sent.
pub(crate) fn is_tls_unusable(error: &Error) -> bool {
    match cause(error) {
        _ if lacks_tls(error) => true,
        #[cfg(feature = "tls-no-provider")]
        Some(mysql_async::Error::Io(mysql_async::IoError::Tls(_))) => true,
        // rustls reports all its errors as invalid data.
        other => other.and_then(io_kind) == Some(InvalidData),
    }
}

fn io_kind(error: &mysql_async::Error) -> Option<io::ErrorKind> {
    match error {
        mysql_async::Error::Io(mysql_async::IoError::Io(cause)) => Some(cause.kind()),
        _ => None,
    }
}

/// Returns `true` if a connection was refused, closed or broken, as opposed to merely slow.
pub(crate) fn is_network_failure(error: &Error) -> bool {
    cause(error).and_then(io_kind).is_some()
}

/// Returns `true` if the peer has closed the connection without an explanation.
pub(crate) fn is_hang_up(error: &Error) -> bool {
    cause(error).is_some_and(has_hung_up)
}

fn has_hung_up(error: &mysql_async::Error) -> bool {
    matches!(io_kind(error), Some(BrokenPipe | ConnectionReset | UnexpectedEof))
}

/// Returns `true` if a login was refused, as opposed to the server being unreachable or full.
pub(crate) fn is_refused_login(error: &Error) -> bool {
    // Vitess demands TLS with the code for an unknown error.
    error.is_denied() || error.is_misconfigured() || cause(error).and_then(code) == Some(1105)
}

/// Extends the error of a login that a server without TLS has refused.
pub(crate) fn suggest_disabling_tls(error: &Error) -> Error {
    let message = format!("{error}; also, the server has no TLS, so {DISABLE_TLS}");
    let extended = Error::new(error.kind(), message).with_effect(error.effect());
    match cause(error) {
        Some(mysql_async::Error::Server(server)) => {
            extended.with_source(mysql_async::Error::Server(server.clone()))
        }
        _ => extended,
    }
}

/// Returns `true` if the password is wrong, or the login lacks the TLS that its account requires.
pub(crate) fn is_access_denied(error: &Error) -> bool {
    matches!(cause(error).and_then(code), Some(1045 | 1698))
}

/// Returns `true` if the server or the driver rejected a packet because of `max_allowed_packet`.
fn is_too_large(error: &mysql_async::Error) -> bool {
    // The driver does not export the type of its own error.
    let is_io = matches!(error, mysql_async::Error::Io(_));
    code(error) == Some(1153) || is_io && error.to_string().contains("max_allowed_packet")
}

/// Returns `true` if a table is missing, or if the user lacks the privileges to find out.
pub(crate) fn is_table_inaccessible(error: &mysql_async::Error) -> bool {
    matches!(code(error), Some(1142 | NO_SUCH_TABLE))
}

pub(crate) fn is_read_only(error: &mysql_async::Error) -> bool {
    matches!(code(error), Some(READ_ONLY | 1792 | 1836))
}

/// Creates the error for a response from a read-only server, as if it had rejected a write.
pub(crate) fn read_only_error() -> mysql_async::Error {
    let message = "`read_only`, `innodb_read_only` or `transaction_read_only` is on".to_owned();
    ServerError { code: READ_ONLY, message, state: "HY000".to_owned() }.into()
}

/// Returns `true` if the connection should not be reused after this error.
pub(crate) fn is_broken(error: &mysql_async::Error) -> bool {
    match error {
        // After a switchover, a new connection may reach the new primary.
        mysql_async::Error::Server(server) => {
            is_read_only(error) || (classify(server).is_none() && !is_duplicate(error))
        }
        _ => true,
    }
}

/// Translates an error that occurred after a statement was sent.
pub(crate) fn translate(error: mysql_async::Error) -> Error {
    let (translated, disconnected) = match &error {
        // `Unavailable` would fail all members of a batch, although each may fit on its own.
        _ if is_too_large(&error) => {
            let message =
                "a request exceeds the server's `max_allowed_packet`; set it to 4 MiB or more";
            (Error::misconfigured(message), false)
        }
        mysql_async::Error::Server(server) => match classify(server) {
            // The server has rolled the statement back.
            Some((kind, message)) => {
                let mut translated = Error::new(kind, message).with_effect(Effect::NotApplied);
                if server.code == NO_SUCH_TABLE {
                    translated = translated.with_topic(Topic::NeedsMigration);
                }
                return translated.with_source(error);
            }
            // Proxies use codes of their own to report a lost backend, so the effect is unknown.
            None => {
                let message = "the server rejected a statement, or a proxy lost its connection";
                (Error::new(ErrorKind::Unavailable, message), is_connection_lost(server.code))
            }
        },
        _ => (Error::new(ErrorKind::Unavailable, "the connection to the server failed"), true),
    };

    translated.with_effect(Effect::Unknown).with_disconnected(disconnected).with_source(error)
}

/// Translates an error that occurred while connecting, before any statement was sent.
pub(crate) fn translate_connecting(error: mysql_async::Error) -> Error {
    let explained = match classify_tls(&error).or_else(|| classify_login(&error)) {
        Some(explained) => explained,
        None => match &error {
            mysql_async::Error::Driver(
                DriverError::UnexpectedPacket { .. } | DriverError::PacketOutOfOrder,
            ) => wrong_protocol("MySQL"),
            _ if has_hung_up(&error) => Error::new(ErrorKind::Unavailable, HUNG_UP),
            mysql_async::Error::Io(_) | mysql_async::Error::Driver(_) => {
                let unreachable =
                    || Error::new(ErrorKind::Unavailable, "cannot connect to the server");
                explain(&error).unwrap_or_else(unreachable)
            }
            _ => return translate(error).with_effect(Effect::NotApplied).with_disconnected(false),
        },
    };

    explained.with_effect(Effect::NotApplied).with_source(error)
}

/// Returns `true` if the code means that the server or a proxy has closed the connection.
fn is_connection_lost(code: u16) -> bool {
    matches!(code, 1053 | 1152..=1161 | 1184 | 1927 | 2006 | 2013 | 2055 | 3169 | 4031)
}

pub(crate) fn login_panicked(panic: &(dyn Any + Send)) -> Error {
    // A pool does not reveal whether it uses TLS, so its provider cannot be checked in advance.
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    if text.is_some_and(|text| text.contains("CryptoProvider")) {
        return no_crypto_provider();
    }
    let message = "the driver cannot perform this login; a password longer than 214 bytes \
                   requires TLS (`sslmode=require`) or a `socket`";
    Error::misconfigured(message).with_effect(Effect::NotApplied)
}

/// Classifies a failed login. MariaDB and MySQL give some of these codes other meanings elsewhere.
fn classify_login(error: &mysql_async::Error) -> Option<Error> {
    let denied = |message: &'static str| Some(Error::new(ErrorKind::Denied, message));
    // For an unknown user name, servers ask for a random plugin to hide which users exist.
    let unsupported = |plugin: &str| {
        let message = format!(
            "the server asked for {plugin}, which the client cannot use; check the user name, or \
             switch the account to `caching_sha2_password`, `mysql_native_password` or `ed25519`"
        );
        Some(Error::new(ErrorKind::Denied, message))
    };

    match error {
        mysql_async::Error::Driver(driver) => match driver {
            DriverError::UnknownAuthPlugin { name } => {
                unsupported(&format!("the authentication plugin `{}`", name.escape_debug()))
            }
            DriverError::CleartextPluginDisabled => denied(
                "the server asked for a password in clear text; check the user name, or allow it \
                 with `cleartext_password=on` and `sslmode=require`",
            ),
            DriverError::MysqlOldPasswordDisabled => unsupported("`mysql_old_password`"),
            DriverError::InvalidParsecSalt => unsupported("a variant of `parsec`"),
            _ => None,
        },
        mysql_async::Error::Server(server) => match server.code {
            1251 | 1275 | 1524 => unsupported("an authentication plugin"),
            3118 | 4151 => denied("the account is locked; run `ALTER USER … ACCOUNT UNLOCK`"),
            3955 | 4150 => denied(
                "the account is blocked after too many failed logins; check the password, and run \
                 `ALTER USER … ACCOUNT UNLOCK` or `FLUSH PRIVILEGES`",
            ),
            1130 => {
                denied("no account may connect from this host; check the host in `CREATE USER`")
            }
            1129 => denied(
                "this host is blocked after too many failed connections; run `mysqladmin \
                 flush-hosts`, and add `sslmode=disable` if the server has no TLS",
            ),
            _ => None,
        },
        _ => None,
    }
}

/// Explains a TLS failure, with extra advice for the certificates that servers generate.
fn classify_tls(error: &mysql_async::Error) -> Option<Error> {
    if error.to_string().contains("not valid for any names") {
        return Some(Error::misconfigured(
            "the server's certificate has no host name, like the one MySQL generates for itself, \
             and the host name is always verified; issue one in the server's data directory with \
             `openssl req -newkey rsa:2048 -nodes -subj /CN=HOST -addext subjectAltName=DNS:HOST \
             -keyout host-key.pem | openssl x509 -req -CA ca.pem -CAkey ca-key.pem \
             -copy_extensions copy -days 825 -out host-cert.pem`, and set the server's `ssl_key` \
             and `ssl_cert` to these files",
        ));
    }

    let message = match error {
        mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer) => {
            "the server does not support TLS; enable it there, or remove `sslmode`, `ca` and `cert`"
        }
        #[cfg(feature = "tls-no-provider")]
        mysql_async::Error::Driver(DriverError::NoKeyFound) => {
            "the `key` file has no PEM private key"
        }
        #[cfg(feature = "tls-no-provider")]
        mysql_async::Error::Io(mysql_async::IoError::Tls(_)) => {
            "invalid TLS settings; check the host name and the `ca`, `cert` and `key` files"
        }
        _ => return explain_tls(error),
    };
    explain_tls(error).or_else(|| Some(Error::misconfigured(message)))
}

/// Classifies the errors after which nothing was written. MariaDB and MySQL share these codes.
fn classify(error: &ServerError) -> Option<(ErrorKind, &'static str)> {
    use ErrorKind::{Denied, Misconfigured, Unavailable};

    Some(match error.code {
        1045 | 1698 => (
            Denied,
            "the server rejected the login; check the user name and password, and whether the \
             account or the server requires TLS",
        ),
        3159 => (Misconfigured, "the server requires TLS; add `sslmode=require`"),
        1044 => (
            Denied,
            "the database does not exist, or the user has no access to it; check its name, and run \
             `GRANT … ON database.*`",
        ),
        1142 | 1143 | 1227 => (
            Denied,
            "permission denied; the user needs SELECT, INSERT, UPDATE and DELETE on the lock \
             tables, and `migrate=on` needs CREATE",
        ),
        1049 => (Misconfigured, "the database does not exist; check its name"),
        1046 => (Misconfigured, "the URL has no database; expected `mysql://app@db-1/app`"),
        NO_SUCH_TABLE => (
            Misconfigured,
            "the lock tables are missing; connect once with `migrate=on`, or run \
             `lock_mysql::SCHEMA`",
        ),
        READ_ONLY | 1792 | 1836 => {
            (Unavailable, "the server is read-only, so it may be a replica; connect to the primary")
        }
        1040 | 1203 | 1226 => (
            Unavailable,
            "too many connections; check `max_connections` and the user's resource limits",
        ),
        1205 | 3572 => (
            Unavailable,
            "timed out waiting for a row or table; an open transaction, a schema change or a \
             backup has locked it",
        ),
        1020 | 1213 | 3101 => (
            Unavailable,
            "the transaction conflicted with another one and was rolled back; retry it",
        ),
        1665 => (
            Misconfigured,
            "`binlog_format=STATEMENT` rejects writes below `REPEATABLE READ`; set `binlog_format` \
             to `ROW` or `MIXED`, or raise the isolation level",
        ),
        1820 | 1862 => (Denied, "the password has expired; set a new one with `ALTER USER`"),
        1021 | 1114 => (Unavailable, "the server's disk is full"),
        1054 | 1064 | 1265 | 1366 | 1406 => (Misconfigured, UNEXPECTED_COLUMNS),
        _ => return None,
    })
}
