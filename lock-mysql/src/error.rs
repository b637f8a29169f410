//! Translates server and driver errors into lock errors.

use std::borrow::Cow;

use lock_core::backend::{Effect, explain_tls};
use lock_core::{Error, ErrorKind};
use mysql_async::{DriverError, ServerError};

pub(crate) fn misconfigured(message: impl Into<Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::Misconfigured, message)
}

/// Returns `true` if the server rolled the transaction back because it conflicted with another.
pub(crate) fn is_conflict(error: &mysql_async::Error) -> bool {
    const DEADLOCK: u16 = 1213;
    const CHANGED_SINCE_READ: u16 = 1020;
    matches!(error, mysql_async::Error::Server(error) if matches!(error.code, DEADLOCK | CHANGED_SINCE_READ))
}

/// Returns `true` if the connection should not be reused after this error.
pub(crate) fn is_broken(error: &mysql_async::Error) -> bool {
    match error {
        // After a switchover, a new connection may reach the new primary.
        mysql_async::Error::Server(error) => {
            is_connection_lost(error.code) || is_read_only(error.code) || classify(error).is_none()
        }
        _ => true,
    }
}

/// Translates an error that occurred after a statement was sent.
pub(crate) fn translate(error: mysql_async::Error) -> Error {
    let (translated, disconnected) = match &error {
        mysql_async::Error::Server(server) => match classify(server) {
            // The server has rolled the statement back.
            Some((kind, message)) => {
                return Error::new(kind, message)
                    .with_effect(Effect::NotApplied)
                    .with_source(error);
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
    use std::io::ErrorKind::{ConnectionRefused, NotFound};
    if let Some(explained) = explain_tls(&error) {
        return explained.with_effect(Effect::NotApplied).with_source(error);
    }
    let message = match &error {
        mysql_async::Error::Io(mysql_async::IoError::Io(io)) => match io.kind() {
            ConnectionRefused => {
                "the server refused the connection; check the host and port, and that the server \
                 is running"
            }
            NotFound => "socket not found; check the path, and that the server is running",
            _ if io.to_string().contains("lookup address") => {
                "the host name cannot be resolved; check it for typos"
            }
            _ => "cannot connect to the server",
        },
        mysql_async::Error::Driver(
            DriverError::UnexpectedPacket { .. } | DriverError::PacketOutOfOrder,
        ) => {
            return misconfigured(
                "the server does not speak the MySQL protocol; check the host and port",
            )
            .with_source(error);
        }
        #[cfg(feature = "tls")]
        mysql_async::Error::Driver(DriverError::NoKeyFound) => {
            return misconfigured("the `key` file has no PEM private key").with_source(error);
        }
        mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer) => {
            let message = "the server does not support TLS; enable it there, or remove `sslmode`";
            return misconfigured(message).with_source(error);
        }
        mysql_async::Error::Driver(_) => "cannot connect to the server",
        _ => return translate(error).with_effect(Effect::NotApplied).with_disconnected(false),
    };
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied).with_source(error)
}

/// Returns `true` if the code means that the server or a proxy has closed the connection.
fn is_connection_lost(code: u16) -> bool {
    matches!(code, 1053 | 1152..=1161 | 1184 | 1927 | 2006 | 2013 | 2055 | 3169 | 4031)
}

fn is_read_only(code: u16) -> bool {
    matches!(code, 1290 | 1792 | 1836)
}

/// Classifies the errors after which nothing was written. MariaDB and MySQL share these codes.
fn classify(error: &ServerError) -> Option<(ErrorKind, &'static str)> {
    use ErrorKind::{Denied, Misconfigured, Unavailable};
    Some(match error.code {
        1045 | 1698 => (
            Denied,
            "the server rejected the login; check the user name and password, and whether the \
             server requires TLS (`sslmode=require`)",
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
        1146 => (
            Misconfigured,
            "the lock tables are missing; connect once with `migrate=on`, or run \
             `lock_mysql::SCHEMA`",
        ),
        1290 | 1792 | 1836 => {
            (Unavailable, "the server is read-only, so it may be a replica; connect to the primary")
        }
        1040 | 1203 | 1226 => (
            Unavailable,
            "too many connections; check `max_connections` and the user's resource limits",
        ),
        1205 => (Unavailable, "timed out waiting for a row that another transaction has locked"),
        1021 | 1114 => (Unavailable, "the server's disk is full"),
        1054 | 1064 | 1265 | 1366 | 1406 => (
            Misconfigured,
            "a lock table has unexpected columns; compare it with `lock_mysql::SCHEMA`",
        ),
        _ => return None,
    })
}
